package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"

	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

// secret is the resource muster_secret. Neither its value nor a hash of it is stored, so changes are detected by revision.
type secret struct{ provider *musterProvider }

type secretModel struct {
	Name     types.String `tfsdk:"name"`
	Value    types.String `tfsdk:"value_wo"`
	Version  types.Int64  `tfsdk:"value_wo_version"`
	Restart  types.Bool   `tfsdk:"restart"`
	Revision types.Int64  `tfsdk:"revision"`
	Drift    types.List   `tfsdk:"drift"`
}

func (m secretModel) path() string {
	return "secrets/" + url.PathEscape(m.Name.ValueString())
}

// needsWrite reports whether the value must be sent again. A generated value differs in each run, so no other change sends it.
func (m secretModel) needsWrite(state secretModel) bool {
	return !m.Version.Equal(state.Version) || len(state.Drift.Elements()) > 0
}

func (r *secret) Metadata(_ context.Context, _ resource.MetadataRequest, resp *resource.MetadataResponse) {
	resp.TypeName = "muster_secret"
}

func (r *secret) Schema(_ context.Context, _ resource.SchemaRequest, resp *resource.SchemaResponse) {
	resp.Schema = schema.Schema{
		Description: "A secret. Its value is not stored in the state.",
		Attributes: map[string]schema.Attribute{
			"name": schema.StringAttribute{
				Description:   "The name by which service files refer to it.",
				Required:      true,
				PlanModifiers: []planmodifier.String{stringplanmodifier.RequiresReplace()},
			},
			"value_wo": schema.StringAttribute{
				Description: "The value. It is sent on creation, when value_wo_version changes, and to undo drift.",
				Required:    true,
				Sensitive:   true,
				WriteOnly:   true,
			},
			"value_wo_version": schema.Int64Attribute{Description: "Change this number to send a new value.", Optional: true},
			"restart": schema.BoolAttribute{
				Description: "Whether a new value restarts the services that use the secret. Default: false.",
				Optional:    true,
			},
			"revision": schema.Int64Attribute{Description: "The revision at which this resource set the value.", Computed: true},
			"drift": schema.ListAttribute{
				Description: "The changes in the cluster since the last successful apply.",
				ElementType: types.StringType,
				Computed:    true,
			},
		},
	}
}

func (r *secret) ModifyPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) {
	if req.Plan.Raw.IsNull() {
		return
	}
	var plan, state secretModel
	resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...)
	plan.Revision, plan.Drift = types.Int64Unknown(), listOf(nil)
	if req.State.Raw.IsNull() {
		r.provider.plansSecret.Store(true)
	} else if resp.Diagnostics.Append(req.State.Get(ctx, &state)...); !plan.needsWrite(state) {
		plan.Revision = state.Revision
	}
	resp.Diagnostics.Append(resp.Plan.Set(ctx, plan)...)
}

func (r *secret) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	var config secretModel
	if resp.Diagnostics.Append(req.Config.Get(ctx, &config)...); resp.Diagnostics.HasError() {
		return
	}
	var result outcome
	err := r.provider.client.do(ctx, write(http.MethodPost, config.path(), nil, map[string]any{"value": config.Value.ValueString()}), &result)
	if hasCode(err, codeSecretExists) {
		err = fmt.Errorf("the cluster already has this secret\n\n"+
			"If this resource manages it, change value_wo_version to send a new value instead of replacing the resource.\n\n"+
			"Otherwise choose another name, or take it over with 'tofu import ADDRESS %s'", config.Name.ValueString())
	}
	if err != nil {
		resp.Diagnostics.AddError("Cannot create the secret "+config.Name.ValueString(), err.Error())
		return
	}
	config.Value, config.Revision, config.Drift = types.StringNull(), types.Int64Value(result.Revision), listOf(nil)
	resp.Diagnostics.Append(resp.State.Set(ctx, config)...)
}

func (r *secret) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	var state secretModel
	if resp.Diagnostics.Append(req.State.Get(ctx, &state)...); resp.Diagnostics.HasError() || r.provider.client == nil {
		return
	}
	var current struct{ Revision int64 }
	isImport := state.Revision.IsNull()
	switch err := r.provider.client.get(ctx, state.path(), nil, &current); {
	case hasCode(err, codeNoSecret):
		resp.State.RemoveResource(ctx)
	case hasCode(err, codeOutOfScope) && !isImport:
		resp.Diagnostics.AddWarning("Secrets are not checked for drift", "A scoped token has no access to secrets.")
	case err != nil:
		resp.Diagnostics.AddError("Cannot read the secret "+state.Name.ValueString(), err.Error())
	default:
		state.Drift = listOf(nil)
		if isImport {
			state.Revision = types.Int64Value(current.Revision)
		} else if current.Revision != state.Revision.ValueInt64() {
			state.Drift = listOf([]string{fmt.Sprintf("the value was changed at revision %d", current.Revision)})
		}
		resp.Diagnostics.Append(resp.State.Set(ctx, state)...)
	}
}

func (r *secret) Update(ctx context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	var config, state secretModel
	resp.Diagnostics.Append(req.Config.Get(ctx, &config)...)
	if resp.Diagnostics.Append(req.State.Get(ctx, &state)...); resp.Diagnostics.HasError() {
		return
	}
	result := outcome{Revision: state.Revision.ValueInt64()}
	if config.needsWrite(state) {
		body := map[string]any{"value": config.Value.ValueString(), "restart": config.Restart.ValueBool()}
		if err := r.provider.client.do(ctx, write(http.MethodPut, config.path(), nil, body).waiting(), &result); err != nil {
			if config.Restart.ValueBool() && !isRefusal(err) {
				err = restartError(err)
			}
			resp.Diagnostics.AddError("Cannot change the secret "+config.Name.ValueString(), err.Error())
			return
		}
	}
	config.Value, config.Revision, config.Drift = types.StringNull(), types.Int64Value(result.Revision), listOf(nil)
	resp.Diagnostics.Append(resp.State.Set(ctx, config)...)
}

// restartError adds the remedy for a failed restart. Muster restarts nothing for a value that it already has.
func restartError(err error) error {
	stored := "may be stored. If so,"
	if e, ok := errors.AsType[*apiError](err); ok && e.Outcome == "applied" {
		stored = "is stored, so"
	}
	return fmt.Errorf("%w\n\nThe new value %s another apply of it restarts nothing. "+
		"Correct the cause, and run 'musterctl service restart SERVICE' for each service that uses the secret", err, stored)
}

func (r *secret) Delete(ctx context.Context, req resource.DeleteRequest, resp *resource.DeleteResponse) {
	var state secretModel
	if resp.Diagnostics.Append(req.State.Get(ctx, &state)...); resp.Diagnostics.HasError() {
		return
	}
	err := r.provider.client.do(ctx, write(http.MethodDelete, state.path(), nil, nil), nil)
	if hasCode(err, codeSecretInUse) {
		// Terraform destroys a resource before it updates those that depended on it.
		err = fmt.Errorf("%w\n\nIf this plan also removes the references, keep the secret for one more apply. "+
			"With create_before_destroy in its lifecycle block, one apply does both", err)
	}
	if err != nil && !hasCode(err, codeNoSecret) {
		resp.Diagnostics.AddError("Cannot remove the secret "+state.Name.ValueString(), err.Error())
	}
}

func (r *secret) ImportState(ctx context.Context, req resource.ImportStateRequest, resp *resource.ImportStateResponse) {
	resource.ImportStatePassthroughID(ctx, path.Root("name"), req, resp)
}
