package infrastructure

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/frame"
	"novacron.internal/provider/internal/plans"
	"novacron.internal/provider/internal/spelling"
)

type project struct{ session *frame.Session }

func newProject(session *frame.Session) resource.Resource { return project{session} }

func (project) Metadata(_ context.Context, req resource.MetadataRequest, resp *resource.MetadataResponse) {
	resp.TypeName = req.ProviderTypeName + "_project"
}

// readProject takes a name or an id.
func readProject(ctx context.Context, c *client.Client, reference string) (api.Project, error) {
	found, err := client.Call(ctx, c, api.OpProjectRead, api.ProjectReadParams{Project: reference}, everywhere)
	if err == nil && found.ID == nil {
		return found, &client.Error{Detail: "the node runs a release whose projects have no ids", Remedy: "upgrade it, or leave it out of the endpoints"}
	}
	return found, err
}

func (m *projectModel) take(found api.Project) {
	m.ID, m.Name = types.StringPointerValue(found.ID), preferText(strings.ToLower, m.Name, types.StringValue(found.Name))
	m.Description = types.StringValue(found.Description)
	m.VMs, m.CPUs = types.Int64PointerValue(found.Quota.Vms), types.Int64PointerValue(found.Quota.Cpus)
	m.Memory = preferText(sizeMeaning, m.Memory, sizeText(found.Quota.MemoryBytes))
	m.Disk = preferText(sizeMeaning, m.Disk, sizeText(found.Quota.DiskBytes))
	m.Pools = prefer(poolMeaning, m.Pools, setOf(found.Pools))
	m.Networks = prefer(sharedMeaning, m.Networks, setOf(found.Networks))
	m.Images = prefer(sharedMeaning, m.Images, setOf(found.Images))
	m.Allow = prefer(allowMeaning, m.Allow, setOf(found.Allows))
	m.MaxShares = sharesState(found.MaxCPUShares)
	m.PurgeTrash = types.BoolValue(m.PurgeTrash.ValueBool())
}

func (m projectModel) isDefault() bool {
	return strings.EqualFold(m.Name.ValueString(), spelling.DefaultProject)
}

func (r project) ModifyPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) {
	var state, plan projectModel
	run, exists := r.session.Plans(), !req.State.Raw.IsNull()
	if exists {
		resp.Diagnostics.Append(req.State.Get(ctx, &state)...)
	}
	if !req.Plan.Raw.IsNull() {
		resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...)
	}
	if resp.Diagnostics.HasError() {
		return
	}
	if exists && !req.Plan.Raw.IsNull() {
		plan.ID, plan.Name = state.ID, preferText(strings.ToLower, state.Name, plan.Name)
		plan.Memory, plan.Disk = preferText(sizeMeaning, state.Memory, plan.Memory), preferText(sizeMeaning, state.Disk, plan.Disk)
		plan.Pools, plan.Allow = prefer(poolMeaning, state.Pools, plan.Pools), prefer(allowMeaning, state.Allow, plan.Allow)
		plan.Networks, plan.Images = prefer(sharedMeaning, state.Networks, plan.Networks), prefer(sharedMeaning, state.Images, plan.Images)
		resp.Diagnostics.Append(resp.Plan.Set(ctx, plan)...)
	}
	s := plans.Subject{Kind: "project", Old: state.Name.ValueString(), New: plan.Name.ValueString(), IsUnknown: !req.Config.Raw.IsFullyKnown()}
	s.Creation = []plans.Step{plans.NewStep(api.OpProjectCreate, plan.creation(), everywhere)}
	s.Exists = func() error {
		_, err := readProject(ctx, r.session.ClientIfKnown(), s.New)
		return namesakeError(err, "project", s.New)
	}
	if !state.isDefault() {
		s.Deletion = func(name string) plans.Step {
			return plans.NewStep(api.OpProjectDelete, api.ProjectDeleteParams{Project: name}, everywhere)
		}
		s.Adjust = func(v *plans.Verdict, deleted string) {
			r.adjustDeletion(ctx, v, deleted, state.PurgeTrash.ValueBool() || plan.PurgeTrash.ValueBool() && !exists)
		}
	}
	if exists && isSet(plan.Name) && !plan.Name.Equal(state.Name) {
		r.showRename(ctx, s.Old, s.New, &resp.Diagnostics)
		s.Update = s.Creation // To the steps that follow, it is a new project.
	} else if edit := plan.edit(s.Old, state); !reflect.DeepEqual(edit, state.edit(s.Old, state)) {
		s.Update = []plans.Step{plans.NewStep(api.OpProjectEdit, edit, everywhere)}
	}
	run.Show(ctx, req, resp, s)
}

// showRename refuses in the plan what would otherwise destroy the VMs, and then fail at their trash.
func (r project) showRename(ctx context.Context, old, name string, diagnostics *diag.Diagnostics) {
	v := r.session.Plans().Ask(ctx, plans.NewStep(api.OpProjectRename, api.ProjectRenameParams{Project: old, Name: name}, everywhere))
	if v.Refusal != nil {
		// Its images, networks and schedules are replaced before it is renamed, but planned after it.
		if kinds := contentKinds(v.Refusal.Why); len(kinds) > 0 && !slices.Contains(kinds, "VMs") && !slices.Contains(kinds, "trash") {
			v.Doubt()
		}
	}
	v.Effects = append(v.Effects, api.PlanEffect{Outcome: "ends", Text: "its tokens end, while its settings and grants stay"})
	v.Report(diagnostics, "rename project "+old)
}

// adjustDeletion adds what the provider does about the trash.
func (r project) adjustDeletion(ctx context.Context, v *plans.Verdict, name string, purges bool) {
	if name == "" || (v.Refusal == nil && len(v.Unknown) == 0) {
		return
	}
	entries, _, _ := projectTrash(ctx, r.session.ClientIfKnown(), strings.ToLower(name))
	deletion := removal{noun: "project", purges: purges}
	if v.Refusal != nil && slices.Equal(contentKinds(v.Refusal.Why), []string{"trash"}) {
		deletion.adjust(v, entries, r.session.Plans().MayDestroy())
	} else if v.Refusal == nil && purges {
		v.Effects = append(v.Effects, deletion.purgeEffect(entries))
	} else if v.Refusal == nil && len(entries) > 0 {
		// The node doubts its refusal after other deletions, but none of those empties the trash.
		v.Unknown = append(v.Unknown, "these trash entries hold the project, unless an image purges them:\n"+describeEntries(entries))
	}
}

func (m projectModel) creation() api.ProjectCreateParams {
	return api.ProjectCreateParams{
		Name: m.Name.ValueString(), Description: given(m.Description), Vms: countLimit(m.VMs), Cpus: countLimit(m.CPUs),
		MemoryBytes: sizeLimit(m.Memory), DiskBytes: sizeLimit(m.Disk),
		Pools: poolsToSend(m.Pools), Networks: texts(m.Networks), Images: texts(m.Images), Allows: allowsToSend(m.Allow),
		MaxCPUShares: m.MaxShares.ValueInt64Pointer(), // An earlier release refuses the field.
	}
}

func (m projectModel) edit(reference string, state projectModel) api.ProjectEditParams {
	return api.ProjectEditParams{
		Project: reference, Description: ifChanged(m.Description, state.Description, types.String.ValueStringPointer),
		Vms: ifChanged(m.VMs, state.VMs, countLimit), Cpus: ifChanged(m.CPUs, state.CPUs, countLimit),
		MemoryBytes: ifChanged(m.Memory, state.Memory, sizeLimit), DiskBytes: ifChanged(m.Disk, state.Disk, sizeLimit),
		Pools: ifChanged(m.Pools, state.Pools, poolsToSend), Allows: ifChanged(m.Allow, state.Allow, allowsToSend),
		Networks: ifChanged(m.Networks, state.Networks, texts), Images: ifChanged(m.Images, state.Images, texts),
		MaxCPUShares: ifChanged(m.MaxShares, state.MaxShares, sharesLimit),
	}
}

func projectTrash(ctx context.Context, c *client.Client, name string) ([]api.TrashEntry, bool, error) {
	return readTrash(ctx, c, func(entry api.TrashEntry) bool { return spelling.ProjectOf(*entry.VM) == name })
}

func (r project) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	var plan projectModel
	resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...)
	c := r.session.Client(&resp.Diagnostics)
	ctx, cancel := frame.WithTimeout(ctx, plan.Timeouts.Create, changeTimeout, &resp.Diagnostics)
	defer cancel()
	if resp.Diagnostics.HasError() {
		return
	}
	name := plan.Name.ValueString()
	if _, err := readProject(ctx, c, name); !isFree(&resp.Diagnostics, err, "project", name) {
		return
	}
	found, err := client.Call(ctx, c, api.OpProjectCreate, plan.creation(), everywhere)
	if frame.Failed(&resp.Diagnostics, err, "Cannot create project %s", name) && client.IsInDoubt(err) {
		ctx, cancel = afterDoubt(ctx)
		defer cancel()
		found, err = readProject(ctx, c, name)
	}
	if err == nil {
		if found.ID == nil { // from a voter of an earlier release; the next read replaces it
			found.ID = &found.Name
		}
		plan.take(found)
		resp.Diagnostics.Append(resp.State.Set(ctx, plan)...)
	}
	resp.Diagnostics.Append(plans.NoteApplied(ctx, resp.Private, req.Config)...)
}

func (r project) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	var state projectModel
	resp.Diagnostics.Append(req.State.Get(ctx, &state)...)
	c := r.session.Client(&resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}
	found, err := readProject(ctx, c, state.ID.ValueString())
	if client.IsMissing(err, "project") {
		name := orStored(state.Name, state.ID).ValueString()
		forget(ctx, c, resp, "project", name, name)
	} else if !frame.Failed(&resp.Diagnostics, err, "Cannot read project %s", orStored(state.Name, state.ID).ValueString()) {
		state.take(found)
		r.session.Plans().NoteManaged("project", found.Name)
		resp.Diagnostics.Append(resp.State.Set(ctx, state)...)
	}
}

func (r project) Update(ctx context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	var plan, state projectModel
	resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...)
	resp.Diagnostics.Append(req.State.Get(ctx, &state)...)
	c := r.session.Client(&resp.Diagnostics)
	ctx, cancel := frame.WithTimeout(ctx, plan.Timeouts.Update, changeTimeout, &resp.Diagnostics)
	defer cancel()
	if resp.Diagnostics.HasError() {
		return
	}
	id, name := state.ID.ValueString(), plan.Name.ValueString()
	if !strings.EqualFold(name, state.Name.ValueString()) {
		renamed, err := client.Call(ctx, c, api.OpProjectRename, api.ProjectRenameParams{Project: id, Name: name}, everywhere)
		if frame.Failed(&resp.Diagnostics, err, "Cannot rename project %s to %s", state.Name.ValueString(), name) {
			return
		}
		resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root("name"), plan.Name)...)
		resp.Diagnostics.AddWarning(fmt.Sprintf("Project %s is now %s", renamed.FormerName, renamed.Name), "- "+strings.Join(renamed.Notes, "\n- "))
		id = renamed.Name // A node that has not yet heard of the rename would take the id for the former name.
	}
	_, err := client.Call(ctx, c, api.OpProjectEdit, plan.edit(id, state), everywhere)
	if !frame.Failed(&resp.Diagnostics, err, "Cannot change project %s", name) {
		resp.Diagnostics.Append(resp.State.Set(ctx, plan)...)
	}
	if !resp.Diagnostics.HasError() {
		resp.Diagnostics.Append(plans.NoteApplied(ctx, resp.Private, req.Config)...)
	}
}

func (r project) Delete(ctx context.Context, req resource.DeleteRequest, resp *resource.DeleteResponse) {
	var state projectModel
	if resp.Diagnostics.Append(req.State.Get(ctx, &state)...); resp.Diagnostics.HasError() {
		return
	}
	r.session.Plans().Delete(ctx, req.Private, &resp.Diagnostics, "project", state.Name.ValueString(), func(ctx context.Context, diagnostics *diag.Diagnostics) {
		r.remove(ctx, state, diagnostics)
	})
}

func (r project) remove(ctx context.Context, state projectModel, diagnostics *diag.Diagnostics) {
	c := r.session.Client(diagnostics)
	ctx, cancel := frame.WithTimeout(ctx, state.Timeouts.Delete, changeTimeout, diagnostics)
	defer cancel()
	if diagnostics.HasError() {
		return
	}
	if state.isDefault() {
		diagnostics.AddWarning("Project default stays", "It cannot be deleted. It has left the state, and keeps its settings and its trash.")
		return
	}
	id := state.ID.ValueString()
	err := removal{
		noun: "project", purges: state.PurgeTrash.ValueBool(),
		remove: func() error {
			deleted, err := client.Call(ctx, c, api.OpProjectDelete, api.ProjectDeleteParams{Project: id}, everywhere)
			for _, note := range deleted.Notes {
				diagnostics.AddWarning("Project "+state.Name.ValueString()+" has a VM at another site", note)
			}
			return err
		},
		inspect: func(refusal *client.Error) (holders, error) {
			found, err := readProject(ctx, c, id)
			if err != nil {
				return holders{}, err
			}
			entries, isComplete, err := projectTrash(ctx, c, found.Name)
			held := classifyContents(refusal.Detail)
			// No project is deleted while a node is down.
			held.entries, held.lasting = entries, held.lasting || !isComplete
			return held, err
		},
	}.run(ctx, c)
	frame.Failed(diagnostics, err, "Cannot delete project %s", state.Name.ValueString())
}

// contentKinds returns the first word of each part of "the project is not empty: images a; trash of b".
func contentKinds(refusal string) (kinds []string) {
	if _, contents, found := strings.Cut(refusal, saysNotEmpty); found {
		for part := range strings.SplitSeq(contents, "; ") {
			kind, _, _ := strings.Cut(part, " ")
			kinds = append(kinds, kind)
		}
	}
	return kinds
}

// classifyContents takes whatever it does not know as preventing a purge.
func classifyContents(refusal string) (held holders) {
	kinds := contentKinds(refusal)
	held.lasting = len(kinds) == 0
	for _, kind := range kinds {
		switch kind {
		case "trash":
		case "VMs", "replicas", "operations":
			held.passing = true
		default:
			held.lasting = true
		}
	}
	return held
}

func (project) ImportState(ctx context.Context, req resource.ImportStateRequest, resp *resource.ImportStateResponse) {
	resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root("id"), strings.TrimSpace(req.ID))...)
}
