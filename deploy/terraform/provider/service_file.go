package main

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/attr"
	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

// serviceFile is the resource muster_service_file: all services of one file.
type serviceFile struct{ provider *musterProvider }

type serviceFileModel struct {
	Content  types.String `tfsdk:"content"`
	Services types.List   `tfsdk:"services"`
	Digest   types.String `tfsdk:"digest"`
	Drift    types.List   `tfsdk:"drift"`
}

// appliedKey names the private state that holds the specs after the last successful apply or the import.
const appliedKey = "applied"

// creationKey names the private state of a planned creation that follows no successful apply. Delete receives it only if
// that creation replaces a tainted resource.
const creationKey = "creation"

// privateState is the framework's storage for data that plans do not show.
type privateState interface {
	GetKey(ctx context.Context, key string) ([]byte, diag.Diagnostics)
	SetKey(ctx context.Context, key string, value []byte) diag.Diagnostics
}

// lastApplied returns the specs stored under appliedKey, or nil if no apply has succeeded.
func lastApplied(ctx context.Context, private privateState) specs {
	var applied specs
	// GetKey fails only for a reserved key.
	if stored, _ := private.GetKey(ctx, appliedKey); json.Unmarshal(stored, &applied) != nil {
		return nil
	}
	return applied
}

// modelOf returns the state of a resource whose services have been applied or imported.
func modelOf(content string, seen observation) serviceFileModel {
	return serviceFileModel{types.StringValue(content), listOf(seen.specs.names()), types.StringValue(seen.specs.digest()), listOf(nil)}
}

func (r *serviceFile) Metadata(_ context.Context, _ resource.MetadataRequest, resp *resource.MetadataResponse) {
	resp.TypeName = "muster_service_file"
}

func (r *serviceFile) Schema(_ context.Context, _ resource.SchemaRequest, resp *resource.SchemaResponse) {
	resp.Schema = schema.Schema{
		Description: "The services of one service file. Destroying them deletes no data.",
		Attributes: map[string]schema.Attribute{
			"content": schema.StringAttribute{Description: "The service file, in TOML, YAML or JSON.", Required: true},
			"services": schema.ListAttribute{
				Description: "The sorted names of its services.",
				ElementType: types.StringType,
				Computed:    true,
			},
			"digest": schema.StringAttribute{Description: "A hash of their specs in the cluster.", Computed: true},
			"drift": schema.ListAttribute{
				Description: "The changes in the cluster since the last successful apply.",
				ElementType: types.StringType,
				Computed:    true,
			},
		},
	}
}

func (r *serviceFile) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	var state serviceFileModel
	if resp.Diagnostics.Append(req.State.Get(ctx, &state)...); resp.Diagnostics.HasError() || r.provider.client == nil {
		return
	}
	seen, err := r.provider.client.observe(ctx, stringsOf(state.Services))
	switch {
	case err != nil:
		resp.Diagnostics.AddError("Cannot read the services", err.Error())
	case len(seen.statuses) == 0:
		resp.State.RemoveResource(ctx)
	default:
		applied := lastApplied(ctx, req.Private)
		// If the new content is unknown or has other names, only Delete can refuse this replacement.
		if applied == nil && slices.ContainsFunc(seen.statuses, serviceStatus.isInUse) {
			resp.Diagnostics.AddWarning("The first apply of this resource failed",
				"Replacing it would stop these services: "+strings.Join(seen.specs.names(), ", ")+". If it is still tainted, run 'tofu untaint ADDRESS'.")
		}
		state = modelOf(state.Content.ValueString(), seen)
		state.Drift = listOf(driftOf(applied, seen))
		resp.Diagnostics.Append(resp.State.Set(ctx, state)...)
	}
}

func driftOf(applied specs, seen observation) []string {
	drift := describeDrift(applied, seen.specs)
	for _, status := range seen.statuses {
		if applied[status.Name] == nil {
			drift = append(drift, status.Name+" was created by an apply that failed")
		}
		if status.State == "stopped" {
			drift = append(drift, stoppedDrift(status.Name))
		}
	}
	return drift
}

func stoppedDrift(name string) string {
	return name + " was stopped"
}

// importedKey names the private state that is present while content is an export instead of the user's file.
const importedKey = "imported"

// ImportState takes the names of the file's services, separated by commas.
func (r *serviceFile) ImportState(ctx context.Context, req resource.ImportStateRequest, resp *resource.ImportStateResponse) {
	if r.provider.client == nil {
		resp.Diagnostics.AddError("Cannot import the services", errUnconfigured.Error())
		return
	}
	names := union(strings.Split(strings.ReplaceAll(req.ID, " ", ""), ","), nil)
	seen, err := r.provider.client.observe(ctx, names)
	if missing := without(names, seen.specs.names()); err == nil && len(missing) > 0 {
		err = fmt.Errorf("the cluster has no service %q", missing[0])
	}
	if err != nil {
		detail := fmt.Sprintf("%v\n\nThe ID is the names of the file's services, separated by commas.", err)
		resp.Diagnostics.AddError("Cannot import the services", detail)
		return
	}
	resp.Diagnostics.Append(resp.State.Set(ctx, modelOf(seen.exported, seen))...)
	resp.Diagnostics.Append(resp.Private.SetKey(ctx, appliedKey, seen.specs.encode())...)
	resp.Diagnostics.Append(resp.Private.SetKey(ctx, importedKey, json.RawMessage("true"))...)
}

func listOf(values []string) types.List {
	elements := []attr.Value{}
	for _, value := range values {
		elements = append(elements, types.StringValue(value))
	}
	return types.ListValueMust(types.StringType, elements)
}

func stringsOf(list types.List) []string {
	var values []string
	for _, element := range list.Elements() {
		if value, ok := element.(types.String); ok {
			values = append(values, value.ValueString())
		}
	}
	return values
}
