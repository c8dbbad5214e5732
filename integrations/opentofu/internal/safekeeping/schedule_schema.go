package safekeeping

import (
	"context"
	"fmt"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework-timeouts/resource/timeouts"
	"github.com/hashicorp/terraform-plugin-framework-validators/int64validator"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/booldefault"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/boolplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/int64default"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringdefault"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/frame"
	"novacron.internal/provider/internal/spelling"
)

type scheduleModel struct {
	ID          types.String   `tfsdk:"id"`
	Name        types.String   `tfsdk:"name"`
	Project     types.String   `tfsdk:"project"`
	ByMembers   types.Bool     `tfsdk:"by_members"`
	Target      types.String   `tfsdk:"target"`
	All         types.Bool     `tfsdk:"all"`
	VMs         types.Set      `tfsdk:"vms"`
	VMsByID     types.Map      `tfsdk:"vms_by_id"`
	Tags        types.Set      `tfsdk:"tags"`
	At          types.String   `tfsdk:"at"`
	Days        types.Set      `tfsdk:"days"`
	TimeZone    types.String   `tfsdk:"time_zone"`
	KeepLast    types.Int64    `tfsdk:"keep_last"`
	KeepDaily   types.Int64    `tfsdk:"keep_daily"`
	KeepWeekly  types.Int64    `tfsdk:"keep_weekly"`
	KeepMonthly types.Int64    `tfsdk:"keep_monthly"`
	Verify      types.String   `tfsdk:"verify"`
	Paused      types.Bool     `tfsdk:"paused"`
	Timeouts    timeouts.Value `tfsdk:"timeouts"`
}

func (*schedule) Metadata(_ context.Context, req resource.MetadataRequest, resp *resource.MetadataResponse) {
	resp.TypeName = req.ProviderTypeName + "_backup_schedule"
}

func (*schedule) Schema(ctx context.Context, _ resource.SchemaRequest, resp *resource.SchemaResponse) {
	flag := func(description string) schema.Attribute {
		return schema.BoolAttribute{Optional: true, Computed: true, Default: booldefault.StaticBool(false), Description: description + " Default: false."}
	}
	keep := func(description string) schema.Attribute {
		return schema.Int64Attribute{
			Optional: true, Computed: true, Default: int64default.StaticInt64(0), Description: description + " Default: 0.",
			Validators: []validator.Int64{int64validator.Between(0, 10_000)},
		}
	}
	resp.Schema = schema.Schema{
		Description: "Backs up VMs at a time of day. A backup stays if any `keep_` attribute selects it, or if all of them are 0. " +
			"Destroying the schedule leaves its backups. Import it as NAME or PROJECT_NAME.",
		Blocks: map[string]schema.Block{"timeouts": frame.TimeoutsBlock(ctx)},
		Attributes: map[string]schema.Attribute{
			"id": schema.StringAttribute{
				Computed: true, PlanModifiers: []planmodifier.String{kept}, Description: "Its full name, as `novacron backup schedule` lists it.",
			},
			"name": spelling.InProject.Attribute(schema.StringAttribute{
				Required: true, Validators: []validator.String{names}, PlanModifiers: []planmodifier.String{replaces},
				Description: "Its name. A change replaces the schedule, and the earlier backups then no longer expire.",
			}),
			"project": projects.attribute(schema.StringAttribute{
				Optional: true, Computed: true, PlanModifiers: []planmodifier.String{kept, replaces},
				Description: "The project whose VMs it covers; an administrator's schedule in `default` covers those of all. A change replaces it. Default: the provider's, at its creation.",
			}),
			"by_members": schema.BoolAttribute{
				Optional: true, Computed: true,
				PlanModifiers: []planmodifier.Bool{boolplanmodifier.UseStateForUnknown(), boolplanmodifier.RequiresReplace()},
				Description:   "Whether it belongs to the project's members, who may change it. A change replaces it. Default: true unless an administrator creates it.",
			},
			"target": caseless(schema.StringAttribute{
				Optional: true, Computed: true, PlanModifiers: []planmodifier.String{kept}, Validators: []validator.String{names},
				Description: "The backup target. Default: the only one; an existing schedule keeps its own.",
			}),
			"all":       flag("Whether it backs up all VMs, also those that are created later. It excludes `vms` and `tags`."),
			"vms":       names.set(500, "The VMs to back up, "+vmsHelp+"500."),
			"vms_by_id": vmsByIDAttribute,
			"tags":      tags.set(32, "It also backs up the VMs that have any of these tags at the time. At most 32."),
			"at":        timeOfDay.attribute(schema.StringAttribute{Required: true, Description: "The time of day, such as `02:00` or `2am`."}),
			"days":      days.set(7, "Weekdays, such as `sat` or `mon-fri`. Default: every day."),
			"time_zone": caseless(schema.StringAttribute{
				Optional: true, Computed: true, PlanModifiers: []planmodifier.String{kept},
				Description: "The zone of `at` and of the retention, such as `Europe/Berlin`. Default: that of the node that creates it; an existing schedule keeps its own.",
			}),
			"keep_last":    keep("It keeps so many of each VM's latest backups."),
			"keep_daily":   keep("It keeps the last backup of so many days."),
			"keep_weekly":  keep("It keeps the last backup of so many weeks."),
			"keep_monthly": keep("It keeps the last backup of so many months."),
			"verify": verifies.attribute(schema.StringAttribute{
				Optional: true, Computed: true, Default: stringdefault.StaticString("never"),
				Description: "How often it reads back each VM's new backup: `never`, `daily`, `weekly` or `monthly`. Default: `never`.",
			}),
			"paused": flag("Whether it starts no backup, deletes none, and raises no alert."),
		},
	}
}

func (*schedule) ValidateConfig(ctx context.Context, req resource.ValidateConfigRequest, resp *resource.ValidateConfigResponse) {
	var m scheduleModel
	if resp.Diagnostics.Append(req.Config.Get(ctx, &m)...); resp.Diagnostics.HasError() {
		return
	}
	hasSome := len(m.VMs.Elements())+len(m.Tags.Elements()) > 0
	if !m.All.IsUnknown() && !m.VMs.IsUnknown() && !m.Tags.IsUnknown() && m.All.ValueBool() == hasSome {
		resp.Diagnostics.AddError("A backup schedule covers either all VMs or some", "Set either all = true, or at least one of vms and tags.")
	}
	name := m.Name.ValueString()
	if project := projects.word(m.Project); project != "" && strings.Contains(name, "_") && spelling.ProjectOf(name) != project {
		resp.Diagnostics.AddAttributeError(path.Root("name"), "The name is of another project",
			fmt.Sprintf("%s is in project %s, but project is %s. Use the name %s.", name, spelling.ProjectOf(name), project, spelling.Short(name)))
	}
}

func (r *schedule) ModifyPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) {
	if !req.State.Raw.IsNull() && !req.Plan.Raw.IsNull() {
		keepScheduleSpellings(ctx, req, resp)
	}
	r.showPlan(ctx, req, resp)
}

func keepScheduleSpellings(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) {
	var plan, state scheduleModel
	resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...)
	if resp.Diagnostics.Append(req.State.Get(ctx, &state)...); resp.Diagnostics.HasError() {
		return
	}
	if namedVMs(stringsOf(state.VMsByID)).areMeantBy(projects.word(plan.Project), plan.VMs) {
		plan.VMs = state.VMs
	}
	isDaily := func(set types.Set) bool {
		found, ok := days.of(set.Elements()...)
		return isKnown(set) && ok && len(found)%len(weekdays) == 0
	}
	if isDaily(plan.Days) && isDaily(state.Days) {
		plan.Days = state.Days
	}
	resp.Diagnostics.Append(resp.Plan.Set(ctx, plan)...)
	spelling.Settle(req, resp)
}

// take stores what the API has returned, except for vms.
func (m *scheduleModel) take(actual api.BackupSchedule) {
	project := spelling.ProjectOf(actual.Name)
	m.ID = types.StringValue(actual.Name)
	m.Name = spelling.InProject.State(m.Name, project, spelling.Full(project, actual.Name))
	m.Project = projects.state(m.Project, project)
	m.ByMembers = types.BoolValue(isSet(actual.ByMembers))
	m.Target = spelling.Caseless.State(m.Target, "", actual.Target)
	m.All = types.BoolValue(actual.All)
	m.VMsByID = mapOf(actual.VmsByID)
	m.Tags = tags.setState(m.Tags, actual.Tags)
	m.At = timeOfDay.state(m.At, actual.At)
	m.Days = days.setState(m.Days, actual.Days)
	m.TimeZone = spelling.Caseless.State(m.TimeZone, "", actual.TimeZone)
	m.KeepLast, m.KeepDaily = types.Int64Value(actual.KeepLast), types.Int64Value(actual.KeepDaily)
	m.KeepWeekly, m.KeepMonthly = types.Int64Value(actual.KeepWeekly), types.Int64Value(actual.KeepMonthly)
	if actual.Verify != nil {
		m.Verify = verifies.state(m.Verify, *actual.Verify)
	}
	m.Paused = types.BoolValue(isSet(actual.Paused))
}

func (m *scheduleModel) request(key scheduleKey, vms []string) api.BackupScheduleSetParams {
	return api.BackupScheduleSetParams{
		Name: key.name, ByMembers: &key.byMembers, Target: names.word(m.Target),
		All: m.All.ValueBoolPointer(), Vms: vms, Tags: tags.all(m.Tags),
		At: timeOfDay.word(m.At), Days: days.all(m.Days), TimeZone: given(m.TimeZone),
		KeepLast: m.KeepLast.ValueInt64Pointer(), KeepDaily: m.KeepDaily.ValueInt64Pointer(),
		KeepWeekly: m.KeepWeekly.ValueInt64Pointer(), KeepMonthly: m.KeepMonthly.ValueInt64Pointer(),
		Verify: new(verifies.word(m.Verify)),
	}
}

func isSet(flag *bool) bool { return flag != nil && *flag }
