package safekeeping

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/tfsdk"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/frame"
	"novacron.internal/provider/internal/plans"
	"novacron.internal/provider/internal/spelling"
)

// releaseSeconds is how long a VM or a tag is waited for, which the same apply may be taking out of
// another protection.
const releaseSeconds = 5

type protection struct{ session *frame.Session }

func newProtection(session *frame.Session) resource.Resource { return &protection{session} }

// Saving overwrites a namesake, and takes VMs and tags from other protections. So nothing of this
// apply may come between the look at the others and the change.
var changingProtection sync.Mutex

// read returns nil if there is none. It needs no link to the other site.
func (m *protectionModel) read(ctx context.Context, c *client.Client, options ...client.Option) (*api.SiteProtection, error) {
	params := api.SiteProtectionReadParams{Site: m.Site.ValueString(), Protection: m.Name.ValueString()}
	found, err := client.Call(ctx, c, api.OpSiteProtectionRead, params, options...)
	if client.IsMissing(err, "site_protection", "site") {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return &found, nil
}

func (r *protection) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	r.apply(ctx, req.Plan, &resp.State, &resp.Diagnostics, true)
	resp.Diagnostics.Append(plans.NoteApplied(ctx, resp.Private, req.Config)...)
}

func (r *protection) Update(ctx context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	r.apply(ctx, req.Plan, &resp.State, &resp.Diagnostics, false)
	if !resp.Diagnostics.HasError() {
		resp.Diagnostics.Append(plans.NoteApplied(ctx, resp.Private, req.Config)...)
	}
}

func (r *protection) apply(ctx context.Context, plan tfsdk.Plan, state *tfsdk.State, diagnostics *diag.Diagnostics, isNew bool) {
	var m protectionModel
	diagnostics.Append(plan.Get(ctx, &m)...)
	verb, timeout := "change", m.Timeouts.Update
	if isNew {
		verb, timeout = "create", m.Timeouts.Create
	}
	ctx, cancel := frame.WithTimeout(ctx, timeout, defaultTimeout, diagnostics)
	defer cancel()
	c := r.session.Client(diagnostics)
	if diagnostics.HasError() {
		return
	}
	saved, isTaken, err := m.save(ctx, c, isNew)
	for waited := 0; isTaken && waited < releaseSeconds; waited++ {
		time.Sleep(time.Second)
		saved, isTaken, err = m.save(ctx, c, isNew)
	}
	if !frame.Failed(diagnostics, err, "Cannot %s protection %s", verb, &m) {
		m.take(saved.Protection)
		warn(diagnostics, "Protection "+m.String(), saved.Warnings)
		diagnostics.Append(state.Set(ctx, m)...)
	}
}

// save also says whether its error is that another protection has one of the VMs or tags.
func (m *protectionModel) save(ctx context.Context, c *client.Client, isNew bool) (saved api.SiteProtected, isTaken bool, err error) {
	changingProtection.Lock()
	defer changingProtection.Unlock()
	found, err := m.read(ctx, c)
	vms := textsOf(m.VMs)
	if found != nil && isNew {
		err = m.existsError()
	} else if found != nil {
		vms, err = namedVMs(found.VmsByID).references(ctx, c, m.projectOfNames(), m.VMs)
	}
	if err != nil {
		return saved, false, err
	}
	if rival, err := m.rival(ctx, c, vms); err != nil {
		return saved, rival != "", err
	}
	options := []client.Option{client.InProject(projects.word(m.Project))}
	if isNew {
		options = append(options, client.IfAbsent())
	}
	saved, err = client.Call(ctx, c, api.OpSiteProtect, m.request(vms), options...)
	if isNew && client.IsInDoubt(err) {
		// The name was free, so what has it now is this one.
		if found, _ := m.read(context.WithoutCancel(ctx), c, client.Patience(0)); found != nil {
			return api.SiteProtected{Protection: *found}, false, nil
		}
	}
	return saved, false, err
}

func (m *protectionModel) existsError() error {
	return &client.Error{
		Detail: fmt.Sprintf("the protection %s exists already", m),
		Remedy: fmt.Sprintf("choose another name, or run `tofu import novacron_site_protection.NAME %s`", m),
	}
}

// rival returns the id of a protection from which saving would take something, with the error for that.
func (m *protectionModel) rival(ctx context.Context, c *client.Client, vms []string) (string, error) {
	status, err := client.Call(ctx, c, api.OpSiteStatus, api.SiteStatusParams{Site: given(m.Site)})
	for _, other := range status.Protections {
		if taken := m.sharedWith(other, vms); len(taken) > 0 {
			return strings.ToLower(other.Site + "/" + other.Name), &client.Error{
				Detail: fmt.Sprintf("protection %s has %s, and a VM or a tag belongs to only one protection at a site", other.Name, strings.Join(taken, ", ")),
				Remedy: fmt.Sprintf("take that out of %s first, and apply again; the copies stay meanwhile", other.Name),
			}
		}
	}
	return "", err
}

// sharedWith describes the VMs and tags that saving would take from another protection.
func (m *protectionModel) sharedWith(other api.SiteProtection, vms []string) (taken []string) {
	if strings.EqualFold(other.Name, m.Name.ValueString()) {
		return nil
	}
	for _, text := range vms {
		if id := namedVMs(other.VmsByID).find(m.projectOfNames(), text); id != "" {
			taken = append(taken, "the VM "+other.VmsByID[id])
		}
	}
	project := projects.word(m.Project)
	for _, tag := range tags.all(m.Tags) {
		if slices.Contains(other.Tags, tag) && project == scopeOf(other) {
			taken = append(taken, "the tag "+tag)
		}
	}
	return taken
}

// scopeOf returns the project in which the tags count, or "" for all.
func scopeOf(actual api.SiteProtection) string {
	if actual.Project == nil {
		return ""
	}
	return *actual.Project
}

func (r *protection) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	var m protectionModel
	resp.Diagnostics.Append(req.State.Get(ctx, &m)...)
	c := r.session.Client(&resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}
	found, err := m.read(ctx, c)
	if found != nil {
		r.session.Plans().NoteManaged(protectionKind, m.String())
		if m.ID.IsNull() && len(found.Vms) > 0 {
			// Just imported. Without tags the cluster has no project, but a configuration may name that of its VMs.
			m.Project = projectState(m.Project, spelling.ProjectOf(found.Vms[0]))
		}
		m.take(*found)
		m.VMs, err = namedVMs(found.VmsByID).state(ctx, c, m.projectOfNames(), m.VMs)
	}
	switch {
	case frame.Failed(&resp.Diagnostics, err, "Cannot read protection %s", &m):
	case found == nil:
		resp.State.RemoveResource(ctx)
	default:
		resp.Diagnostics.Append(resp.State.Set(ctx, m)...)
	}
}

// Delete leaves the copies. Only the other site can delete them before their history has run out.
func (r *protection) Delete(ctx context.Context, req resource.DeleteRequest, resp *resource.DeleteResponse) {
	var m protectionModel
	resp.Diagnostics.Append(req.State.Get(ctx, &m)...)
	ctx, cancel := frame.WithTimeout(ctx, m.Timeouts.Delete, defaultTimeout, &resp.Diagnostics)
	defer cancel()
	c := r.session.Client(&resp.Diagnostics)
	if resp.Diagnostics.HasError() || r.session.Plans().Recheck(ctx, req.Private, &resp.Diagnostics, protectionKind, m.String()) {
		return
	}
	_, err := client.Call(ctx, c, api.OpSiteUnprotect, api.SiteUnprotectParams{Site: m.Site.ValueString(), Protection: given(m.Name)})
	if !client.IsMissing(err, "site_protection", "site") {
		frame.Failed(&resp.Diagnostics, err, "Cannot remove protection %s", &m)
	}
}

func (*protection) ImportState(ctx context.Context, req resource.ImportStateRequest, resp *resource.ImportStateResponse) {
	site, name, _ := strings.Cut(strings.ToLower(strings.TrimSpace(req.ID)), "/")
	if site == "" || name == "" {
		resp.Diagnostics.AddError("Cannot import protection "+req.ID, "Use SITE/NAME, such as dr/prod. `novacron site status` lists both.")
		return
	}
	resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root("site"), site)...)
	resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root("name"), name)...)
}
