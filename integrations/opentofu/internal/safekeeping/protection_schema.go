package safekeeping

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework-timeouts/resource/timeouts"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringdefault"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/frame"
	"novacron.internal/provider/internal/spelling"
)

const day = 86_400

var (
	history    = spelling.Duration.OrZero("none")
	limit      = spelling.BitRate.OrZero("none", "off")
	poolMap    = mapping(func(name string) string { return name })
	networkMap = mapping(networkName)
)

type protectionModel struct {
	ID         types.String   `tfsdk:"id"`
	Name       types.String   `tfsdk:"name"`
	Site       types.String   `tfsdk:"site"`
	Project    types.String   `tfsdk:"project"`
	VMs        types.Set      `tfsdk:"vms"`
	VMsByID    types.Map      `tfsdk:"vms_by_id"`
	Tags       types.Set      `tfsdk:"tags"`
	Every      types.String   `tfsdk:"every"`
	Keep       types.String   `tfsdk:"keep"`
	MapPool    types.Map      `tfsdk:"map_pool"`
	MapNetwork types.Map      `tfsdk:"map_network"`
	Limit      types.String   `tfsdk:"limit"`
	Timeouts   timeouts.Value `tfsdk:"timeouts"`
}

func (*protection) Metadata(_ context.Context, req resource.MetadataRequest, resp *resource.MetadataResponse) {
	resp.TypeName = req.ProviderTypeName + "_site_protection"
}

func (*protection) Schema(ctx context.Context, _ resource.SchemaRequest, resp *resource.SchemaResponse) {
	quantity := func(kind spelling.Quantity, standard, description string) schema.Attribute {
		return kind.Attribute(schema.StringAttribute{
			Optional: true, Computed: true, Default: stringdefault.StaticString(standard),
			Description: fmt.Sprintf("%s Default: `%s`.", description, standard),
		})
	}
	identity := func(description string) schema.Attribute {
		return caseless(schema.StringAttribute{
			Required: true, Validators: []validator.String{names}, PlanModifiers: []planmodifier.String{replaces},
			Description: description + " A change replaces the protection.",
		})
	}
	resp.Schema = schema.Schema{
		Description: "Copies VMs to a paired site at an interval, and needs an administrator's token. " +
			"Destroying it ends the rounds, and the other site holds the copies for `keep` from then on. Import it as SITE/NAME.",
		Blocks: map[string]schema.Block{"timeouts": frame.TimeoutsBlock(ctx)},
		Attributes: map[string]schema.Attribute{
			"id":   schema.StringAttribute{Computed: true, PlanModifiers: []planmodifier.String{kept}, Description: "SITE/NAME."},
			"name": identity("Its name among the protections at that site."),
			"site": identity("The paired site that gets the copies."),
			"project": projects.attribute(schema.StringAttribute{
				Optional: true, Computed: true,
				Description: "The only project in which the tags count, and that of short names in `vms`. Default: the provider's; if that has none, the tags count in all projects.",
			}),
			"vms":         names.set(1000, "The VMs to copy, "+vmsHelp+"1,000."),
			"vms_by_id":   vmsByIDAttribute,
			"tags":        tags.set(32, "It also copies the VMs that have any of these tags, now or later. At most 32."),
			"every":       quantity(spelling.Duration, "5m", "The time between rounds, from `1s` to `7d`."),
			"keep":        quantity(history, "1d", "How far back the history reaches, and how long a copy outlasts its protection, up to `366d`. The other site's minimum wins."),
			"map_pool":    poolMap.attribute("The other site's pool for each of this site's."),
			"map_network": networkMap.attribute("The other site's network for each of this site's, both by their full names, such as `shop_back`."),
			"limit":       quantity(limit, "none", "The rate limit for all its VMs together, such as `50Mbit`."),
		},
	}
}

func (*protection) ValidateConfig(ctx context.Context, req resource.ValidateConfigRequest, resp *resource.ValidateConfigResponse) {
	var m protectionModel
	if resp.Diagnostics.Append(req.Config.Get(ctx, &m)...); resp.Diagnostics.HasError() {
		return
	}
	if !m.VMs.IsUnknown() && !m.Tags.IsUnknown() && len(m.VMs.Elements())+len(m.Tags.Elements()) == 0 {
		resp.Diagnostics.AddError("The protection covers nothing", "Give it at least one of vms and tags.")
	}
	if seconds := spelling.Duration.Value(m.Every); seconds != nil && (*seconds < 1 || *seconds > 7*day) {
		resp.Diagnostics.AddAttributeError(path.Root("every"), "Invalid interval", "The time between rounds must be from 1s to 7d.")
	}
	if seconds := history.Value(m.Keep); seconds != nil && *seconds > 366*day {
		resp.Diagnostics.AddAttributeError(path.Root("keep"), "Invalid history", "The history can reach back up to 366d.")
	}
}

func (r *protection) ModifyPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) {
	var config, plan, state protectionModel
	if !req.State.Raw.IsNull() {
		resp.Diagnostics.Append(req.State.Get(ctx, &state)...)
	}
	if req.Plan.Raw.IsNull() {
		resp.Diagnostics.AddWarning("The copies of protection "+state.ID.ValueString()+" will expire", fmt.Sprintf(
			"Site %s deletes each copy once its history (keep = %s) and the site's minimum have run out, unless the VM is protected again.",
			state.Site.ValueString(), state.Keep))
		r.showPlan(ctx, req, resp, state, plan)
		return
	}
	resp.Diagnostics.Append(req.Config.Get(ctx, &config)...)
	if resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...); resp.Diagnostics.HasError() {
		return
	}
	if config.Project.IsNull() {
		plan.Project = types.StringUnknown()
		if c := r.session.ClientIfKnown(); c != nil {
			plan.Project = projectState(state.Project, c.Project())
		}
	}
	if !req.State.Raw.IsNull() {
		plan.keepSpellings(config, state)
	}
	resp.Diagnostics.Append(resp.Plan.Set(ctx, plan)...)
	if !plan.Project.IsUnknown() {
		spelling.Settle(req, resp)
	}
	r.showPlan(ctx, req, resp, state, plan)
}

// keepSpellings keeps the state's project and vms only together, since one gives the other its meaning.
func (m *protectionModel) keepSpellings(config, state protectionModel) {
	areSameVMs := !m.Project.IsUnknown() && namedVMs(stringsOf(state.VMsByID)).areMeantBy(m.projectOfNames(), m.VMs)
	hasNoTags := !m.Tags.IsUnknown() && len(m.Tags.Elements()) == 0
	// Without tags the cluster stores no project. OpenTofu accepts no null for a configured one, though.
	if areSameVMs && hasNoTags && (config.Project.IsNull() || !state.Project.IsNull()) {
		m.Project = state.Project
	}
	if !m.Project.Equal(state.Project) && !config.VMs.IsNull() {
		m.VMs = config.VMs
	} else if areSameVMs {
		m.VMs = state.VMs
	}
}

func (m *protectionModel) projectOfNames() string {
	return cmp.Or(projects.word(m.Project), spelling.DefaultProject)
}

// projectState is null for all projects.
func projectState(earlier types.String, project string) types.String {
	if project == "" {
		return types.StringNull()
	}
	return projects.state(earlier, project)
}

func (m *protectionModel) String() string {
	return strings.ToLower(m.Site.ValueString() + "/" + m.Name.ValueString())
}

// take stores what the API has returned, except for vms.
func (m *protectionModel) take(actual api.SiteProtection) {
	m.ID = types.StringValue(actual.Site + "/" + actual.Name)
	if len(actual.Tags) > 0 {
		m.Project = projectState(m.Project, scopeOf(actual))
	}
	m.VMsByID = mapOf(actual.VmsByID)
	m.Tags = tags.setState(m.Tags, actual.Tags)
	m.Every = spelling.Duration.State(m.Every, actual.EverySeconds)
	m.Keep = history.State(m.Keep, actual.KeepSeconds)
	m.MapPool = poolMap.state(m.MapPool, actual.PoolMap)
	m.MapNetwork = networkMap.state(m.MapNetwork, actual.NetworkMap)
	m.Limit = limit.State(m.Limit, actual.LimitBitsPerSecond)
}

// request has every setting, since one that is left out would stay, or come from another protection.
func (m *protectionModel) request(vms []string) api.SiteProtectParams {
	return api.SiteProtectParams{
		Site: m.Site.ValueString(), Protection: given(m.Name), Replace: new(true),
		Vms: vms, Tags: tags.all(m.Tags),
		EverySeconds: spelling.Duration.Value(m.Every), KeepSeconds: history.Value(m.Keep),
		PoolMap: poolMap.value(m.MapPool), NetworkMap: networkMap.value(m.MapNetwork),
		LimitBitsPerSecond: limit.Value(m.Limit),
	}
}
