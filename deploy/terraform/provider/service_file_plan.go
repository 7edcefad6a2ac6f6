package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

// preview is the effect of applying a file, as far as the cluster can predict it.
type preview struct {
	dryRun
	names []string
	// isScoped means that the token may not apply files, and that the writes in scoped have the same effect.
	isScoped bool
	scoped   []request
}

// ModifyPlan runs during the plan, and again just before the apply, when all values are known.
func (r *serviceFile) ModifyPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) {
	if req.Plan.Raw.IsNull() {
		return
	}
	var plan, state serviceFileModel
	resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...)
	if !req.State.Raw.IsNull() {
		resp.Diagnostics.Append(req.State.Get(ctx, &state)...)
	} else if lastApplied(ctx, req.Private) == nil {
		resp.Diagnostics.Append(resp.Private.SetKey(ctx, creationKey, []byte("true"))...)
	}
	if resp.Diagnostics.HasError() {
		return
	}
	changes := !plan.Content.Equal(state.Content)
	plan.Services, plan.Digest, plan.Drift = types.ListUnknown(types.StringType), types.StringUnknown(), listOf(nil)
	if r.provider.client != nil && !plan.Content.IsUnknown() {
		effect, ok := r.review(ctx, req, state, plan.Content.ValueString(), &resp.Diagnostics)
		if !ok {
			return
		}
		plan.Services = listOf(effect.names)
		// An import cannot know the text of the file, so any text with the same effect is equal to it.
		imported, _ := req.Private.GetKey(ctx, importedKey)
		changes = changes && imported == nil || effect.Changes || !plan.Services.Equal(state.Services)
	}
	if !changes && len(state.Drift.Elements()) == 0 {
		plan = state
	}
	resp.Diagnostics.Append(resp.Plan.Set(ctx, plan)...)
}

// review validates the file, and reports the effects that the resource's attributes do not show.
func (r *serviceFile) review(
	ctx context.Context, req resource.ModifyPlanRequest, state serviceFileModel, content string, diags *diag.Diagnostics,
) (preview, bool) {
	applied := lastApplied(ctx, req.Private)
	effect, err := r.preview(ctx, state, req.Private, content)
	if hasCode(err, codeMissingSecret) && r.provider.plansSecret.Load() {
		// Muster has validated the file itself before it looked for the secret. The other checks follow before the apply.
		var file specs
		file, err = parseSpecs(content)
		effect = preview{dryRun: dryRun{Changes: true}, names: file.names()}
	} else if hasCode(err, codeMissingSecret) {
		err = fmt.Errorf("%w\n\nIf a muster_secret creates it, refer to its name in content or add it to depends_on", err)
	}
	var others []serviceStatus
	owned := stringsOf(state.Services)
	if added := without(effect.names, owned); err == nil && len(added) > 0 {
		others, err = r.provider.client.statuses(ctx, added)
	}
	if err != nil {
		diags.AddAttributeError(path.Root("content"), "Cannot plan the service file", err.Error())
		return effect, false
	}
	// Terraform plans a replacement as a creation. It passes the private state if the user asked for one, but not if the resource
	// is tainted. A tainted resource is therefore replaced only if that interrupts nothing.
	isCreation := req.State.Raw.IsNull()
	switch {
	case len(others) == 0, isCreation && len(without(namesOf(others), applied.names())) == 0:
	case isCreation && applied == nil && !slices.ContainsFunc(others, serviceStatus.isInUse):
		diags.AddWarning("Services exist already", "Unless this plan destroys them first, the apply will fail: "+strings.Join(namesOf(others), ", "))
	default:
		diags.AddError("Services exist already", existsError(namesOf(others), owned).Error())
		return effect, false
	}
	effect.report(without(owned, effect.names), isCreation, diags)
	return effect, true
}

func (r *serviceFile) preview(ctx context.Context, state serviceFileModel, private privateState, content string) (preview, error) {
	plan, err := r.provider.client.plan(ctx, content)
	if hasCode(err, codeOutOfScope) && lastApplied(ctx, private) != nil {
		return r.previewScoped(ctx, state, private, content)
	}
	return preview{dryRun: plan, names: plan.services()}, err
}

func (p preview) report(removed []string, isCreation bool, diags *diag.Diagnostics) {
	if len(removed) > 0 {
		diags.AddWarning("Services will be stopped and removed", "The file no longer defines "+strings.Join(removed, ", ")+". Their data is kept.")
	}
	if p.Changes && !isCreation && p.Summary != "" {
		diags.AddWarning("Effect on the cluster", strings.Join(p.names, ", ")+": "+p.Summary)
	}
	for _, drift := range p.Drift {
		if !drift.UndoneByApply && drift.Kind != "stopped" {
			diags.AddWarning("Drift that apply does not undo", drift.Service+": "+drift.Message)
		}
	}
	warn(p.Warnings, diags)
}

func warn(warnings []string, diags *diag.Diagnostics) {
	for _, warning := range warnings {
		diags.AddWarning("Warning from Muster", warning)
	}
}

func existsError(existing, owned []string) error {
	return fmt.Errorf("the cluster already has these services: %s\n\n"+
		"If this resource is tainted because its first apply failed, replacing it would stop them. "+
		"Run 'tofu untaint ADDRESS' before you apply or destroy it.\n\n"+
		"Otherwise choose other names, or take them over with 'tofu import ADDRESS %s', after 'tofu state rm ADDRESS' if the resource exists",
		strings.Join(existing, ", "), strings.Join(union(existing, owned), ","))
}
