// Package provider configures the connection to a cluster, and offers the resources of all areas.
package provider

import (
	"context"

	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/provider"
	"github.com/hashicorp/terraform-plugin-framework/resource"

	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/frame"
)

type novacron struct {
	version string
	session frame.Session
}

// New returns the constructor of the provider.
func New(version string) func() provider.Provider {
	return func() provider.Provider { return &novacron{version: version} }
}

func (p *novacron) Metadata(_ context.Context, _ provider.MetadataRequest, resp *provider.MetadataResponse) {
	resp.TypeName, resp.Version = "novacron", p.version
}

func (p *novacron) Schema(_ context.Context, _ provider.SchemaRequest, resp *provider.SchemaResponse) {
	resp.Schema = settingsSchema
}

func (p *novacron) Configure(ctx context.Context, req provider.ConfigureRequest, resp *provider.ConfigureResponse) {
	p.session.Connect(nil)
	if !req.Config.Raw.IsFullyKnown() {
		// New resources can be planned without the cluster. To fall back on the environment could
		// read another cluster, and find everything missing there.
		if req.ClientCapabilities.DeferralAllowed {
			resp.Deferred = &provider.Deferred{Reason: provider.DeferredReasonProviderConfigUnknown}
		}
		return
	}
	var given settings
	if resp.Diagnostics.Append(req.Config.Get(ctx, &given)...); resp.Diagnostics.HasError() {
		return
	}
	config := given.resolve(&resp.Diagnostics)
	p.session.KeepsDataDisks.Store(given.keepsDataDisks(&resp.Diagnostics))
	if !resp.Diagnostics.HasError() {
		config.UserAgent = "terraform-provider-novacron/" + p.version
		p.session.Connect(client.New(config))
	}
}

func (p *novacron) Resources(context.Context) (all []func() resource.Resource) {
	for _, area := range areas {
		for _, construct := range area.Resources {
			all = append(all, func() resource.Resource { return construct(&p.session) })
		}
	}
	return all
}

func (p *novacron) DataSources(context.Context) (all []func() datasource.DataSource) {
	for _, area := range areas {
		for _, construct := range area.DataSources {
			all = append(all, func() datasource.DataSource { return construct(&p.session) })
		}
	}
	return all
}
