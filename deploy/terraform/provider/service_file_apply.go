package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

var errChangedSincePlan = errors.New("a service was changed after the plan was made; plan again to review that change")

func (r *serviceFile) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	var plan serviceFileModel
	if resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...); resp.Diagnostics.HasError() {
		return
	}
	state := modelOf("", observation{specs: specs{}})
	err := r.apply(ctx, &state, plan.Content, resp.Private, &resp.Diagnostics)
	if len(state.Services.Elements()) > 0 {
		resp.Diagnostics.Append(resp.State.Set(ctx, state)...)
		if err != nil {
			err = fmt.Errorf("%w\n\nThe services stay in the cluster, and the resource is tainted. "+
				"Run 'tofu untaint ADDRESS' so that the next apply updates them instead of replacing them", err)
		}
	}
	if err != nil {
		resp.Diagnostics.AddError("Cannot apply the service file", err.Error())
	}
}

func (r *serviceFile) Update(ctx context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	var plan, state serviceFileModel
	resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...)
	if resp.Diagnostics.Append(req.State.Get(ctx, &state)...); resp.Diagnostics.HasError() {
		return
	}
	if err := r.apply(ctx, &state, plan.Content, resp.Private, &resp.Diagnostics); err != nil {
		resp.Diagnostics.AddError("Cannot apply the service file", err.Error())
	}
	resp.Diagnostics.Append(resp.State.Set(ctx, state)...)
}

// apply makes the cluster run content. After a failure, state has its previous content, so that the next plan is not empty,
// and it lists every service that may have been created.
func (r *serviceFile) apply(
	ctx context.Context, state *serviceFileModel, content types.String, private privateState, diags *diag.Diagnostics,
) error {
	owned := stringsOf(state.Services)
	effect, err := r.preview(ctx, *state, private, content.ValueString())
	if err != nil {
		return err
	}
	before, err := r.checkUnchanged(ctx, *state, effect.names)
	if err != nil {
		return err
	}
	// A renamed service must not run twice, so the old one stops first.
	if err := r.remove(ctx, without(owned, effect.names), before.specs, diags); err != nil {
		return err
	}
	writes := effect.scoped
	if !effect.isScoped {
		writes = []request{write(http.MethodPost, "apply", nil, content.ValueString())}
	}
	if err := r.send(ctx, state, effect.names, before.specs, writes, diags); err != nil {
		return err
	}
	seen, err := r.provider.client.observe(ctx, effect.names)
	if err != nil {
		return err
	}
	for _, status := range seen.statuses {
		if status.Rollout.State == "canary" {
			diags.AddWarning("A rolling update awaits approval", fmt.Sprintf(
				"Only the canary instances of %s are updated. Update the rest with 'musterctl service rollout resume %[1]s'.", status.Name))
		}
	}
	*state = modelOf(content.ValueString(), seen)
	diags.Append(private.SetKey(ctx, appliedKey, seen.specs.encode())...)
	diags.Append(private.SetKey(ctx, importedKey, nil)...)
	return nil
}

// send commits the writes, starts stopped services, and then waits for all effects. Once a write may have been applied,
// state lists these names.
func (r *serviceFile) send(
	ctx context.Context, state *serviceFileModel, names []string, expected specs, writes []request, diags *diag.Diagnostics,
) error {
	for index, change := range writes {
		if index > 0 {
			// The previous write has changed a spec.
			seen, err := r.provider.client.observe(ctx, names)
			if err != nil {
				return err
			}
			expected = seen.specs
		}
		sent, err := r.provider.client.doIfUnchanged(ctx, change, names, expected, nil)
		if sent != nil {
			state.Services, writes[index] = listOf(names), *sent
		}
		if err != nil {
			return err
		}
	}
	for _, name := range names {
		if slices.Contains(stringsOf(state.Drift), stoppedDrift(name)) {
			start := write(http.MethodPost, servicePath(name)+"/start", nil, nil)
			if err := r.provider.client.do(ctx, start, nil); err != nil {
				return err
			}
			writes = append(writes, start)
		}
	}
	for _, change := range writes {
		var result outcome
		if err := r.provider.client.do(ctx, change.waiting(), &result); err != nil {
			return err
		}
		warn(result.Warnings, diags)
	}
	return nil
}

// checkUnchanged fails if a service of the resource has changed since the plan, or if another of these names is in use.
func (r *serviceFile) checkUnchanged(ctx context.Context, state serviceFileModel, names []string) (observation, error) {
	owned := stringsOf(state.Services)
	seen, err := r.provider.client.observe(ctx, union(owned, names))
	if err != nil {
		return seen, err
	}
	if others := without(seen.specs.names(), owned); len(others) > 0 {
		return seen, existsError(others, owned)
	}
	// The digest is compared instead of the revision, which the autoscaler changes too.
	if seen.specs.digest() != state.Digest.ValueString() {
		return seen, errChangedSincePlan
	}
	return seen, nil
}

func (r *serviceFile) Delete(ctx context.Context, req resource.DeleteRequest, resp *resource.DeleteResponse) {
	var state serviceFileModel
	if resp.Diagnostics.Append(req.State.Get(ctx, &state)...); resp.Diagnostics.HasError() {
		return
	}
	seen, err := r.checkUnchanged(ctx, state, nil)
	if creation, _ := req.Private.GetKey(ctx, creationKey); creation != nil {
		// After a failure, the private state is stored, and must not prevent a later destroy.
		resp.Diagnostics.Append(resp.Private.SetKey(ctx, creationKey, nil)...)
		if err == nil && slices.ContainsFunc(seen.statuses, serviceStatus.isInUse) {
			err = errors.New("the resource is tainted, and replacing it would stop services that are in use; run 'tofu untaint ADDRESS', and apply again")
		}
	}
	if err == nil {
		err = r.remove(ctx, stringsOf(state.Services), seen.specs, &resp.Diagnostics)
	}
	if err != nil {
		resp.Diagnostics.AddError("Cannot remove the services "+strings.Join(stringsOf(state.Services), ", "), err.Error())
	}
}

// remove stops services and waits until they are gone. Their volumes and data directories stay on the hosts.
func (r *serviceFile) remove(ctx context.Context, names []string, expected specs, diags *diag.Diagnostics) error {
	var removals []request
	// All removals begin before the first wait, so that Muster can stop dependent services in its own order.
	for _, name := range names {
		removal := write(http.MethodDelete, servicePath(name), url.Values{"confirm": {"true"}}, nil)
		var result outcome
		sent, err := r.provider.client.doIfUnchanged(ctx, removal, []string{name}, expected, &result)
		if hasCode(err, codeNoService) {
			continue
		} else if err != nil {
			return err
		}
		warn(result.Warnings, diags)
		removals = append(removals, *sent)
	}
	for _, removal := range removals {
		if err := r.provider.client.do(ctx, removal.waiting(), nil); err != nil && !hasCode(err, codeNoService) {
			return err
		}
	}
	return nil
}
