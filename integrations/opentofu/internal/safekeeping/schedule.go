package safekeeping

import (
	"context"
	"fmt"
	"strings"
	"sync"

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

type schedule struct{ session *frame.Session }

func newSchedule(session *frame.Session) resource.Resource { return &schedule{session} }

// A node of an earlier release overwrites a namesake, so two resources must not both find a name free.
var creatingSchedule sync.Mutex

func (r *schedule) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	var m scheduleModel
	resp.Diagnostics.Append(req.Plan.Get(ctx, &m)...)
	creatingSchedule.Lock()
	defer creatingSchedule.Unlock()
	ctx, cancel := frame.WithTimeout(ctx, m.Timeouts.Create, defaultTimeout, &resp.Diagnostics)
	defer cancel()
	c := r.session.Client(&resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}
	key, saved, err := m.create(ctx, c)
	if frame.Failed(&resp.Diagnostics, err, "Cannot create backup schedule %s", m.Name.ValueString()) {
		return
	}
	if m.Paused.ValueBool() {
		saved, err = key.setPaused(ctx, c, saved, true)
		frame.Failed(&resp.Diagnostics, err, "Cannot pause the new backup schedule %s", key)
	}
	m.take(saved)
	warn(&resp.Diagnostics, "Backup schedule "+saved.Name, append(saved.Problems, saved.Warnings...))
	resp.Diagnostics.Append(resp.State.Set(ctx, m)...)
	resp.Diagnostics.Append(plans.NoteApplied(ctx, resp.Private, req.Config)...)
}

// prepare returns the key of a new schedule, and chooses its target if it has none.
func (m *scheduleModel) prepare(ctx context.Context, c *client.Client) (key scheduleKey, err error) {
	who, err := identify(ctx, c)
	if err != nil {
		return key, err
	}
	key = who.keyOf(projects.word(m.Project), names.word(m.Name))
	if isKnown(m.ByMembers) {
		key.byMembers = m.ByMembers.ValueBool()
	}
	if !key.byMembers && !who.isAdministrator {
		return key, key.onlyAdministrators()
	}
	if m.Target.IsNull() {
		m.Target, err = onlyTarget(ctx, c)
	}
	return key, err
}

func (m *scheduleModel) create(ctx context.Context, c *client.Client) (key scheduleKey, saved api.BackupSchedule, err error) {
	if m.Target.IsUnknown() {
		m.Target = types.StringNull()
	}
	if key, err = m.prepare(ctx, c); err == nil {
		err = key.checkFree(ctx, c)
	}
	if err != nil {
		return key, saved, err
	}
	saved, err = client.Call(ctx, c, api.OpBackupScheduleSet, m.request(key, textsOf(m.VMs)), client.InProject(key.project), client.IfAbsent())
	if client.IsInDoubt(err) {
		// The name was free, so what has it now is this one.
		if found, _ := key.readExactly(context.WithoutCancel(ctx), c, client.Patience(0)); found != nil {
			return key, *found, nil
		}
	}
	return key, saved, err
}

func (k scheduleKey) checkFree(ctx context.Context, c *client.Client) error {
	// In every other project, both kinds share the names.
	isApart, either := k.project == spelling.DefaultProject, k
	either.byMembers = k.byMembers && isApart
	found, err := either.read(ctx, c)
	if found == nil || (isApart && isSet(found.ByMembers) != k.byMembers) {
		return err
	}
	return &client.Error{
		Detail: fmt.Sprintf("the backup schedule %s exists already", found.Name),
		Remedy: fmt.Sprintf("choose another name, or run `tofu import novacron_backup_schedule.NAME %s`", found.Name),
	}
}

func onlyTarget(ctx context.Context, c *client.Client) (types.String, error) {
	listed, err := client.Call(ctx, c, api.OpBackupTargetList, api.BackupTargetListParams{})
	var all []string
	for _, target := range listed.Targets {
		all = append(all, target.Name)
	}
	switch {
	case err != nil:
	case len(all) == 1:
		return types.StringValue(all[0]), nil
	case len(all) == 0:
		err = &client.Error{Detail: "the cluster has no backup target", Remedy: "add one with `novacron backup target add`"}
	default:
		err = &client.Error{Detail: "the cluster has several backup targets", Remedy: "set target to one of " + strings.Join(all, ", ")}
	}
	return types.StringNull(), err
}

// setPaused returns the schedule as it was, if there is an error.
func (k scheduleKey) setPaused(ctx context.Context, c *client.Client, before api.BackupSchedule, paused bool) (after api.BackupSchedule, err error) {
	switch inProject := client.InProject(k.project); {
	case paused == isSet(before.Paused):
		return before, nil
	case paused:
		after, err = client.Call(ctx, c, api.OpBackupSchedulePause, api.BackupSchedulePauseParams{Schedule: k.name, ByMembers: &k.byMembers}, inProject)
	default:
		after, err = client.Call(ctx, c, api.OpBackupScheduleResume, api.BackupScheduleResumeParams{Schedule: k.name, ByMembers: &k.byMembers}, inProject)
	}
	if err != nil {
		return before, err
	}
	return after, nil
}

func (r *schedule) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	var m scheduleModel
	resp.Diagnostics.Append(req.State.Get(ctx, &m)...)
	c := r.session.Client(&resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}
	key := m.key()
	found, err := key.readExactly(ctx, c)
	if found != nil {
		r.session.Plans().NoteManaged(scheduleKind, key.String())
		m.take(*found)
		m.VMs, err = namedVMs(found.VmsByID).state(ctx, c, key.project, m.VMs)
	}
	switch {
	case frame.Failed(&resp.Diagnostics, err, "Cannot read backup schedule %s", key):
	case found == nil:
		resp.State.RemoveResource(ctx)
	default:
		resp.Diagnostics.Append(resp.State.Set(ctx, m)...)
	}
}

func (r *schedule) Update(ctx context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	var m scheduleModel
	resp.Diagnostics.Append(req.Plan.Get(ctx, &m)...)
	ctx, cancel := frame.WithTimeout(ctx, m.Timeouts.Update, defaultTimeout, &resp.Diagnostics)
	defer cancel()
	c := r.session.Client(&resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}
	// After an error the earlier state stays, and the next refresh finds what has been changed.
	saved, err := m.update(ctx, c)
	if !frame.Failed(&resp.Diagnostics, err, "Cannot change backup schedule %s", m.key()) {
		m.take(saved)
		warn(&resp.Diagnostics, "Backup schedule "+saved.Name, append(saved.Problems, saved.Warnings...))
		resp.Diagnostics.Append(resp.State.Set(ctx, m)...)
	}
	if !resp.Diagnostics.HasError() {
		resp.Diagnostics.Append(plans.NoteApplied(ctx, resp.Private, req.Config)...)
	}
}

func (m *scheduleModel) update(ctx context.Context, c *client.Client) (saved api.BackupSchedule, err error) {
	key := m.key()
	found, err := key.readExactly(ctx, c)
	if err != nil {
		return saved, err
	} else if found == nil {
		return saved, &client.Error{Detail: "it has been deleted since the plan", Remedy: "apply again"}
	}
	// Or a member's request would be saved as a schedule of members, beside this one.
	if err := key.checkRights(ctx, c); err != nil {
		return saved, err
	}
	vms, err := namedVMs(found.VmsByID).references(ctx, c, key.project, m.VMs)
	// It pauses first and resumes last, so that no settings run that are meant to be paused.
	if err == nil && m.Paused.ValueBool() {
		_, err = key.setPaused(ctx, c, *found, true)
	}
	if err == nil {
		saved, err = client.Call(ctx, c, api.OpBackupScheduleSet, m.request(key, vms), client.InProject(key.project), client.IfMatch("*"))
	}
	if err != nil {
		return saved, err
	}
	return key.setPaused(ctx, c, saved, m.Paused.ValueBool())
}

func (r *schedule) Delete(ctx context.Context, req resource.DeleteRequest, resp *resource.DeleteResponse) {
	var m scheduleModel
	resp.Diagnostics.Append(req.State.Get(ctx, &m)...)
	ctx, cancel := frame.WithTimeout(ctx, m.Timeouts.Delete, defaultTimeout, &resp.Diagnostics)
	defer cancel()
	c := r.session.Client(&resp.Diagnostics)
	if resp.Diagnostics.HasError() || r.session.Plans().Recheck(ctx, req.Private, &resp.Diagnostics, scheduleKind, m.key().String()) {
		return
	}
	frame.Failed(&resp.Diagnostics, m.key().delete(ctx, c), "Cannot delete backup schedule %s", m.key())
}

// delete sets a condition, since the node falls back on the members' namesake of a schedule that is gone.
func (k scheduleKey) delete(ctx context.Context, c *client.Client) error {
	for attempt := 1; ; attempt++ {
		var etag string
		found, err := k.readExactly(ctx, c, client.ETag(&etag))
		if found == nil {
			return err
		}
		if err := k.checkRights(ctx, c); err != nil {
			return err
		}
		params := api.BackupScheduleDeleteParams{Schedule: k.name, ByMembers: &k.byMembers}
		_, err = client.Call(ctx, c, api.OpBackupScheduleDelete, params, client.InProject(k.project), client.IfMatch(etag))
		if client.IsMissing(err, "backup_schedule", "project") {
			return nil
		}
		if attempt == 3 || !client.HasCode(err, client.CodeStale) {
			return err
		}
	}
}

func (r *schedule) ImportState(ctx context.Context, req resource.ImportStateRequest, resp *resource.ImportStateResponse) {
	c := r.session.Client(&resp.Diagnostics)
	if c == nil {
		return
	}
	key, err := findSchedule(ctx, c, strings.ToLower(strings.TrimSpace(req.ID)))
	if frame.Failed(&resp.Diagnostics, err, "Cannot import backup schedule %s", req.ID) {
		return
	}
	for name, value := range map[string]any{"name": key.name, "project": key.project, "by_members": key.byMembers} {
		resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root(name), value)...)
	}
}

func findSchedule(ctx context.Context, c *client.Client, name string) (scheduleKey, error) {
	who, err := identify(ctx, c)
	if err != nil {
		return scheduleKey{}, err
	}
	key := who.keyOf("", name)
	// The members' schedule is listed as default_NAME, so that name means theirs first.
	for _, key.byMembers = range []bool{strings.HasPrefix(name, spelling.DefaultProject+"_"), false} {
		if found, err := key.read(ctx, c); err != nil {
			return key, err
		} else if found != nil {
			key.byMembers = isSet(found.ByMembers)
			return key, nil
		}
	}
	return key, &client.Error{
		Detail: fmt.Sprintf("project %s has no backup schedule %s", key.project, key.name),
		Remedy: "use a name that `novacron backup schedule` lists, with PROJECT_ in front for another project",
	}
}

func warn(diagnostics *diag.Diagnostics, subject string, problems []string) {
	if len(problems) > 0 {
		diagnostics.AddWarning(subject+" needs attention", "- "+strings.Join(problems, "\n- "))
	}
}
