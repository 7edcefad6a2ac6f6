package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/provider"
	"github.com/hashicorp/terraform-plugin-framework/provider/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

// defaultTimeout leaves time for image pulls and a rolling update. Most failures are reported much earlier.
const defaultTimeout = "10m"

// musterProvider is shared by the resources of one provider configuration, for one plan or one apply.
type musterProvider struct {
	// client is nil during a plan in which the provider's configuration is not known yet.
	client *client
	// plansSecret is set once the plan creates a secret, which the cluster does not know during a dry run.
	plansSecret atomic.Bool
}

type providerModel struct {
	Endpoints     []string     `tfsdk:"endpoints"`
	CACertificate types.String `tfsdk:"ca_certificate"`
	Token         types.String `tfsdk:"token"`
	Timeout       types.String `tfsdk:"timeout"`
}

func (p *musterProvider) Metadata(_ context.Context, _ provider.MetadataRequest, resp *provider.MetadataResponse) {
	resp.TypeName = "muster"
}

func (p *musterProvider) Schema(_ context.Context, _ provider.SchemaRequest, resp *provider.SchemaResponse) {
	resp.Schema = schema.Schema{
		Description: "Manages the services and secrets of a Muster cluster through its HTTP API.",
		Attributes: map[string]schema.Attribute{
			"endpoints": schema.ListAttribute{
				Description: "URLs of agents that are not workers, such as https://n1:7420. Default: MUSTER_URLS, separated by spaces.",
				ElementType: types.StringType,
				Optional:    true,
			},
			"ca_certificate": schema.StringAttribute{
				Description: "The output of 'musterctl cert ca'. Default: the content of the file named by MUSTER_CACERT.",
				Optional:    true,
			},
			"token": schema.StringAttribute{
				Description: "An API token. Default: MUSTER_API_TOKEN.",
				Optional:    true,
				Sensitive:   true,
			},
			"timeout": schema.StringAttribute{
				Description: "The longest wait for each request to take effect. Default: " + defaultTimeout + ".",
				Optional:    true,
			},
		},
	}
}

func (p *musterProvider) Configure(ctx context.Context, req provider.ConfigureRequest, resp *provider.ConfigureResponse) {
	p.client = nil
	if !req.Config.Raw.IsFullyKnown() {
		return
	}
	var config providerModel
	if resp.Diagnostics.Append(req.Config.Get(ctx, &config)...); resp.Diagnostics.HasError() {
		return
	}
	var err error
	if p.client, err = config.newClient(); err != nil {
		resp.Diagnostics.AddError("Invalid configuration of the Muster provider", err.Error())
	}
}

// newClient completes the configuration from the environment.
func (m providerModel) newClient() (*client, error) {
	if m.Endpoints == nil {
		m.Endpoints = strings.Fields(os.Getenv("MUSTER_URLS"))
	}
	if len(m.Endpoints) == 0 {
		return nil, errors.New("no agent is configured; set endpoints or MUSTER_URLS")
	}
	token := strings.TrimSpace(cmp.Or(m.Token.ValueString(), os.Getenv("MUSTER_API_TOKEN")))
	if token == "" {
		return nil, errors.New("no token is configured; set token or MUSTER_API_TOKEN to the output of 'musterctl user token create USER'")
	}
	ca := []byte(m.CACertificate.ValueString())
	if file := os.Getenv("MUSTER_CACERT"); len(ca) == 0 && file != "" {
		var err error
		if ca, err = os.ReadFile(file); err != nil {
			return nil, fmt.Errorf("cannot read MUSTER_CACERT: %w", err)
		}
	}
	timeout, err := time.ParseDuration(cmp.Or(m.Timeout.ValueString(), defaultTimeout))
	if err != nil || timeout < time.Second {
		return nil, fmt.Errorf("timeout is %s; use a duration of at least one second, such as \"90s\" or \"1h\"", m.Timeout)
	}
	return newClient(m.Endpoints, ca, token, timeout)
}

func (p *musterProvider) Resources(context.Context) []func() resource.Resource {
	return []func() resource.Resource{
		func() resource.Resource { return &serviceFile{p} },
		func() resource.Resource { return &secret{p} },
	}
}

func (p *musterProvider) DataSources(context.Context) []func() datasource.DataSource {
	return []func() datasource.DataSource{func() datasource.DataSource { return &serviceSource{p} }}
}
