package infrastructure

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework-validators/resourcevalidator"
	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/frame"
)

type grant struct{ session *frame.Session }

func newGrant(session *frame.Session) resource.Resource { return grant{session} }

type grantModel struct {
	ID        types.String `tfsdk:"id"`
	User      types.String `tfsdk:"user"`
	Group     types.String `tfsdk:"group"`
	Project   types.String `tfsdk:"project"`
	ProjectID types.String `tfsdk:"project_id"`
	Role      types.String `tfsdk:"role"`
}

// grantParents are the things without which a grant does not exist.
var grantParents = []string{"user", "group", "project"}

func (grant) Metadata(_ context.Context, req resource.MetadataRequest, resp *resource.MetadataResponse) {
	resp.TypeName = req.ProviderTypeName + "_grant"
}

func (grant) Schema(_ context.Context, _ resource.SchemaRequest, resp *resource.SchemaResponse) {
	resp.Schema = schema.Schema{
		Description: "The role of a user or of a group in one project. It needs an administrator. Import it as `user:NAME/PROJECT` or `group:NAME/PROJECT`.",
		Attributes: map[string]schema.Attribute{
			"id": schema.StringAttribute{Computed: true, Description: "user:NAME/PROJECT_ID or group:NAME/PROJECT_ID."},
			"user": schema.StringAttribute{
				Optional: true, Validators: matching(`[a-z0-9][a-z0-9._@+-]{0,63}`, "use a name that `novacron user list` shows").all(),
				Description: "A user who exists. A change replaces the grant.",
			},
			"group": schema.StringAttribute{
				Optional: true, Validators: matching(`[^\x00-\x1f\x7f]{1,256}`, "a group's name has 1 to 256 characters in one line").all(),
				Description: "A group of the identity provider, in its exact letter case. A change replaces the grant.",
			},
			"project": schema.StringAttribute{
				Optional: true, Computed: true, Validators: projectName.all(),
				Description: "The project's name or id. A change replaces the grant. Omitted: the provider's for a new grant, and an existing one stays where it is.",
			},
			"project_id": schema.StringAttribute{Computed: true, Description: "The project's id."},
			"role": schema.StringAttribute{
				Required: true, Validators: matching(`viewer|operator`, "a role in a project is viewer or operator; admin applies only to the whole cluster").all(),
				Description: "viewer or operator.",
			},
		},
	}
}

func (grant) ConfigValidators(context.Context) []resource.ConfigValidator {
	return []resource.ConfigValidator{resourcevalidator.ExactlyOneOf(path.MatchRoot("user"), path.MatchRoot("group"))}
}

// label names the grant as `tofu import` takes it.
func (m grantModel) label(project string) string {
	if m.Group.IsNull() {
		return "user:" + strings.ToLower(m.User.ValueString()) + "/" + project
	}
	return "group:" + m.Group.ValueString() + "/" + project
}

func (m *grantModel) take(in api.Project, role string) {
	m.ID, m.ProjectID = types.StringValue(m.label(*in.ID)), types.StringPointerValue(in.ID)
	if !m.Project.Equal(m.ProjectID) {
		m.Project = preferText(strings.ToLower, m.Project, types.StringValue(in.Name))
	}
	m.Role = preferText(strings.ToLower, m.Role, types.StringValue(role))
}

func (m grantModel) readRole(ctx context.Context, c *client.Client, project string) (string, error) {
	if m.Group.IsNull() {
		found, err := client.Call(ctx, c, api.OpGrantRead, api.GrantReadParams{User: m.User.ValueString(), Project: project}, everywhere)
		return found.Role, err
	}
	// A name may have a slash, so the path takes the id, which the node derives in the same way.
	digest := sha256.Sum256([]byte(m.Group.ValueString()))
	found, err := client.Call(ctx, c, api.OpGroupRead, api.GroupReadParams{Group: hex.EncodeToString(digest[:16])}, everywhere)
	if err != nil {
		return "", err
	}
	for _, held := range found.Grants {
		if held.Project == project {
			return held.Role, nil
		}
	}
	return "", &client.Error{Status: http.StatusNotFound, Missing: "grant", Detail: "the group has no role in project " + project}
}

func (m grantModel) setRole(ctx context.Context, c *client.Client, project string) (err error) {
	role := strings.ToLower(m.Role.ValueString())
	if m.Group.IsNull() {
		_, err = client.Call(ctx, c, api.OpGrantSet, api.GrantSetParams{User: m.User.ValueString(), Project: project, Role: role}, everywhere)
	} else {
		_, err = client.Call(ctx, c, api.OpGroupMap, api.GroupMapParams{Group: m.Group.ValueString(), Project: &project, Role: role}, everywhere)
	}
	return err
}

func (m grantModel) revoke(ctx context.Context, c *client.Client, project string) (err error) {
	if m.Group.IsNull() {
		_, err = client.Call(ctx, c, api.OpGrantRemove, api.GrantRemoveParams{User: m.User.ValueString(), Project: project}, everywhere)
	} else {
		_, err = client.Call(ctx, c, api.OpGroupUnmap, api.GroupUnmapParams{Group: m.Group.ValueString(), Project: &project}, everywhere)
	}
	return err
}

// checkNew reads what the creation would be refused for, since the node makes no plan of a grant.
func (r grant) checkNew(ctx context.Context, m grantModel, diagnostics *diag.Diagnostics) {
	run, c := r.session.Plans(), r.session.ClientIfKnown()
	if run.IsSilent() || m.User.IsUnknown() || m.Group.IsUnknown() || m.Project.IsUnknown() {
		return
	}
	reference, err := projectOrDefault(ctx, c, m.Project)
	if err != nil {
		return
	}
	// The same plan may create or rename the project.
	in, err := readProject(ctx, c, reference)
	if err != nil {
		return
	}
	label := m.label(in.Name)
	if _, err = m.readRole(ctx, c, in.Name); err == nil && run.IsForeign(ctx, "grant", label) {
		frame.Failed(diagnostics, namesakeError(err, "grant", label), "Cannot create grant %s", label)
	} else if client.IsMissing(err, "user") {
		frame.Failed(diagnostics, err, "Cannot create grant %s", label)
	}
}

func (r grant) ModifyPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) {
	if req.Plan.Raw.IsNull() {
		return
	}
	var state, config grantModel
	if resp.Diagnostics.Append(req.Config.Get(ctx, &config)...); resp.Diagnostics.HasError() {
		return
	}
	if req.State.Raw.IsNull() {
		r.checkNew(ctx, config, &resp.Diagnostics)
		return
	}
	resp.Diagnostics.Append(req.State.Get(ctx, &state)...)
	plan := state
	plan.User, plan.Group = preferText(strings.ToLower, state.User, config.User), config.Group
	plan.Role = preferText(strings.ToLower, state.Role, config.Role)
	if !config.Project.Equal(state.ProjectID) {
		plan.Project = preferText(strings.ToLower, state.Project, orStored(config.Project, state.Project))
	}
	replaceIfChanged(resp, "user", plan.User, state.User)
	replaceIfChanged(resp, "group", plan.Group, state.Group)
	replaceIfChanged(resp, "project", plan.Project, state.Project)
	resp.Diagnostics.Append(resp.Plan.Set(ctx, plan)...)
}

func (r grant) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	var plan grantModel
	resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...)
	c := r.session.Client(&resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	var in api.Project
	reference, err := projectOrDefault(ctx, c, plan.Project)
	if err == nil {
		in, err = readProject(ctx, c, reference)
	}
	if frame.Failed(&resp.Diagnostics, err, "Cannot create grant %s", plan.label(reference)) {
		return
	}
	// The node would overwrite a role.
	if _, err = plan.readRole(ctx, c, in.Name); !isFree(&resp.Diagnostics, err, "grant", plan.label(in.Name), grantParents...) {
		return
	}
	err = plan.setRole(ctx, c, in.Name)
	// One in doubt is stored too: if it does not exist, the next read drops it.
	if !frame.Failed(&resp.Diagnostics, err, "Cannot create grant %s", plan.label(in.Name)) || client.IsInDoubt(err) {
		plan.take(in, plan.Role.ValueString())
		resp.Diagnostics.Append(resp.State.Set(ctx, plan)...)
	}
}

func (r grant) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	var state grantModel
	resp.Diagnostics.Append(req.State.Get(ctx, &state)...)
	c := r.session.Client(&resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}
	var role string
	in, err := readProject(ctx, c, orStored(state.ProjectID, state.Project).ValueString())
	if err == nil {
		role, err = state.readRole(ctx, c, in.Name)
	}
	if client.IsMissing(err, "grant", grantParents...) {
		forget(ctx, c, resp, "grant", state.label(state.Project.ValueString()), cmp.Or(in.Name, state.Project.ValueString()))
	} else if !frame.Failed(&resp.Diagnostics, err, "Cannot read grant %s", state.label(state.Project.ValueString())) {
		if state.ProjectID.IsNull() { // An import by id is followed by a configuration with either.
			state.Project = types.StringNull()
		}
		state.take(in, role)
		r.session.Plans().NoteManaged("grant", state.label(in.Name))
		resp.Diagnostics.Append(resp.State.Set(ctx, state)...)
	}
}

func (r grant) Update(ctx context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	var plan grantModel
	resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...)
	c := r.session.Client(&resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	in, err := readProject(ctx, c, plan.ProjectID.ValueString())
	if err == nil {
		err = plan.setRole(ctx, c, in.Name)
	}
	if !frame.Failed(&resp.Diagnostics, err, "Cannot change grant %s", plan.label(plan.Project.ValueString())) {
		resp.Diagnostics.Append(resp.State.Set(ctx, plan)...)
	}
}

func (r grant) Delete(ctx context.Context, req resource.DeleteRequest, resp *resource.DeleteResponse) {
	var state grantModel
	resp.Diagnostics.Append(req.State.Get(ctx, &state)...)
	c := r.session.Client(&resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	in, err := readProject(ctx, c, state.ProjectID.ValueString())
	if err == nil {
		err = state.revoke(ctx, c, in.Name)
	}
	if !client.IsMissing(err, "grant", grantParents...) {
		frame.Failed(&resp.Diagnostics, err, "Cannot delete grant %s", state.label(state.Project.ValueString()))
	}
}

func (grant) ImportState(ctx context.Context, req resource.ImportStateRequest, resp *resource.ImportStateResponse) {
	kind, rest, hasKind := strings.Cut(strings.TrimSpace(req.ID), ":")
	if !hasKind { // The API's id of a user's grant is USER/PROJECT_ID.
		kind, rest = "user", kind
	}
	slash := strings.LastIndex(rest, "/")
	if kind = strings.ToLower(kind); slash < 1 || slash == len(rest)-1 || (kind != "user" && kind != "group") {
		resp.Diagnostics.AddError("Cannot import grant "+req.ID, "Use user:NAME/PROJECT or group:NAME/PROJECT, such as user:ada/shop.")
		return
	}
	resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root(kind), rest[:slash])...)
	resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root("project"), rest[slash+1:])...)
}
