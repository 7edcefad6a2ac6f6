package main

import (
	"context"
	"fmt"

	"github.com/hashicorp/terraform-plugin-framework/attr"
	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/datasource/schema"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

// serviceSource is the data source muster_service. Its attributes have the names and values of the API's fields.
type serviceSource struct{ provider *musterProvider }

type endpoint struct {
	Instance    string            `json:"instance" tfsdk:"instance"`
	Node        string            `json:"node" tfsdk:"node"`
	Role        *string           `json:"role" tfsdk:"role"`
	Addresses   []string          `json:"addresses" tfsdk:"addresses"`
	Ports       map[string]int64  `json:"ports" tfsdk:"ports"`
	AddressPort map[string]string `json:"address_port" tfsdk:"address_port"`
}

var endpointType = types.ObjectType{AttrTypes: map[string]attr.Type{
	"instance":     types.StringType,
	"node":         types.StringType,
	"role":         types.StringType,
	"addresses":    types.ListType{ElemType: types.StringType},
	"ports":        types.MapType{ElemType: types.Int64Type},
	"address_port": types.MapType{ElemType: types.StringType},
}}

// connectionStrings describes the fields of the API's type Replication that the data source has. None contains a credential.
var connectionStrings = map[string]string{
	"local_uri":                   "A URI of the published port on 127.0.0.1, for any driver on a node. Replace DATABASE in it.",
	"vip_uri":                     "A URI of the primary's virtual IP, for any driver. Replace DATABASE in it.",
	"published_uri":               "A URI of the published port on several hosts. Replace DATABASE in it.",
	"jdbc_url":                    "A JDBC URL. Replace DATABASE in it.",
	"connection_string":           "A libpq connection string that finds the primary among all hosts.",
	"published_connection_string": "A libpq connection string for the published port.",
	"vip_connection_string":       "A libpq connection string for the primary's virtual IP.",
}

func (d *serviceSource) Metadata(_ context.Context, _ datasource.MetadataRequest, resp *datasource.MetadataResponse) {
	resp.TypeName = "muster_service"
}

func (d *serviceSource) Schema(_ context.Context, _ datasource.SchemaRequest, resp *datasource.SchemaResponse) {
	attributes := map[string]schema.Attribute{
		"name":      schema.StringAttribute{Description: "The service's name.", Required: true},
		"endpoints": schema.ListAttribute{Description: "Its ready instances.", ElementType: endpointType, Computed: true},
	}
	for name, description := range connectionStrings {
		attributes[name] = schema.StringAttribute{Description: "PostgreSQL only. " + description, Computed: true}
	}
	resp.Schema = schema.Schema{Description: "The endpoints and connection strings of a service.", Attributes: attributes}
}

func (d *serviceSource) Read(ctx context.Context, req datasource.ReadRequest, resp *datasource.ReadResponse) {
	var name string
	if resp.Diagnostics.Append(req.Config.GetAttribute(ctx, path.Root("name"), &name)...); resp.Diagnostics.HasError() {
		return
	}
	endpoints, replication, err := d.fetch(ctx, name)
	if hasCode(err, codeNoService) {
		err = fmt.Errorf("%w\n\nIf a muster_service_file creates it, add that resource to depends_on", err)
	}
	if err != nil {
		resp.Diagnostics.AddError("Cannot read the service "+name, err.Error())
		return
	}
	resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root("endpoints"), endpoints)...)
	for field := range connectionStrings {
		if value, ok := replication[field].(string); ok {
			resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root(field), value)...)
		}
	}
}

func (d *serviceSource) fetch(ctx context.Context, name string) ([]endpoint, map[string]any, error) {
	if d.provider.client == nil {
		return nil, nil, errUnconfigured
	}
	var detail struct{ Replication map[string]any }
	if err := d.provider.client.get(ctx, servicePath(name), nil, &detail); err != nil {
		return nil, nil, err
	}
	var list struct {
		Services []struct{ Endpoints []endpoint }
	}
	err := d.provider.client.get(ctx, servicePath(name)+"/endpoints", nil, &list)
	endpoints := []endpoint{}
	for _, service := range list.Services {
		endpoints = append(endpoints, service.Endpoints...)
	}
	return endpoints, detail.Replication, err
}
