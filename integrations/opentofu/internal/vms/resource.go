package vms

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework-timeouts/resource/timeouts"
	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/tfsdk"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/frame"
	"novacron.internal/provider/internal/infrastructure"
)

const (
	// An image may have to be downloaded, and a disk to be moved.
	changeTimeout = time.Hour
	deleteTimeout = 20 * time.Minute
	// salvageTimeout is for the read that finds what a failed apply has left.
	salvageTimeout = 15 * time.Second
)

// Area lists the resource and the data source.
var Area = frame.Area{
	Resources:   []func(*frame.Session) resource.Resource{func(session *frame.Session) resource.Resource { return vmResource{session} }},
	DataSources: []func(*frame.Session) datasource.DataSource{func(session *frame.Session) datasource.DataSource { return vmList{session} }},
}

type vmResource struct{ session *frame.Session }

type attributeSource interface {
	GetAttribute(context.Context, path.Path, any) diag.Diagnostics
}

func timeoutsOf(ctx context.Context, source attributeSource, found *diag.Diagnostics) (value timeouts.Value) {
	found.Append(source.GetAttribute(ctx, path.Root("timeouts"), &value)...)
	return value
}

func (r *remote) store(ctx context.Context, vm object, state *tfsdk.State, private privateState, found *diag.Diagnostics) {
	state.Raw = fromPlain(state.Schema.Type().TerraformType(ctx), vm)
	r.memo.forgetPeers(vm)
	found.Append(r.memo.save(ctx, private)...)
	r.warn(found, vm)
}

func (r *remote) warn(found *diag.Diagnostics, vm object) {
	if len(r.warnings) > 0 {
		found.AddWarning(fmt.Sprintf("Note on VM %s", vm["name"]), strings.Join(r.warnings, "\n"))
	}
}

func (r *remote) checkReachable() error {
	if r.view.State == "unknown" {
		return &client.Error{Detail: "the VM's state is unknown: " + r.view.Why, Remedy: "try again when its node is back, or the VM has failed over"}
	}
	return nil
}

// finish waits for the address, and returns the state after an apply that has ended with err.
// After an error that is what exists, as far as it can be read, and otherwise the fallback.
func (r *remote) finish(ctx context.Context, plan, fallback object, err error) (object, error) {
	if err == nil {
		err = r.awaitAddress(ctx, plan)
	}
	if err != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), salvageTimeout)
		defer cancel()
		if r.id == "" || r.read(ctx) != nil {
			return fallback, err
		}
	}
	whole, failure := r.observe(ctx, plan)
	if failure != nil {
		return fallback, cmp.Or(err, failure)
	} else if err != nil {
		return r.memo.hideImplied(whole, plan), err
	}
	if whole["restart_needed"] == true {
		r.warnings = append(r.warnings, "some changes take effect only when the VM restarts: run `novacron vm restart "+r.view.Name+"`, or set allow_restart = true")
	}
	return as[object](resolved(plan, r.memo.hideImplied(whole, plan))), nil
}

func (v vmResource) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	r, plan := &remote{client: v.session.Client(&resp.Diagnostics), memo: &memo{}}, vmOf(req.Plan.Raw)
	ctx, cancel := frame.WithTimeout(ctx, timeoutsOf(ctx, req.Plan, &resp.Diagnostics).Create, changeTimeout, &resp.Diagnostics)
	defer cancel()
	if resp.Diagnostics.HasError() {
		return
	}
	plan = resolvedOrigins(plan)
	err := r.checkNoCopy(ctx, plan)
	for isDue := err == nil; isDue; {
		mayRepeat := v.session.Plans().Attempt(ctx)
		err = r.create(ctx, plan, passwordOf(req.Config.Raw))
		failure, _ := errors.AsType[*client.Error](err)
		isDue = failure != nil && r.id == "" && mayRepeat(failure.Code)
	}
	if err == nil {
		err = r.complete(ctx, plan)
	}
	fallback := maps.Clone(as[object](resolved(plan, object{"id": r.id})))
	fallback["protect"] = false // If it is, the node refuses.
	state, err := r.finish(ctx, plan, fallback, err)
	frame.Failed(&resp.Diagnostics, err, "Cannot create VM %s", plan["name"])
	if r.id != "" {
		r.memo.Applied = fingerprint(vmOf(req.Config.Raw))
		r.memo.adoptFromImage(plan, state, vmOf(req.Config.Raw))
		r.store(ctx, state, &resp.State, resp.Private, &resp.Diagnostics)
	}
}

// resolvedOrigins says that a new VM has none of the origins that its configuration omits.
func resolvedOrigins(plan object) object {
	plan = maps.Clone(plan)
	for name, empty := range (object{"image": "", "kernel": "", "initrd": "", "ssh_keys": none, "user_data": ""}) {
		plan[name] = resolved(plan[name], empty)
	}
	return plan
}

// complete gives a new VM what the request to create it could not, and starts it.
func (r *remote) complete(ctx context.Context, plan object) error {
	r.basis = plan
	actual, err := r.observe(ctx, plan)
	if err != nil {
		return err
	}
	c, err := r.completion(ctx, plan, actual)
	if err != nil {
		return err
	}
	return c.apply(ctx)
}

func (r *remote) completion(ctx context.Context, plan, actual object) (*change, error) {
	wanted, _ := r.withImpliedNIC(ctx, plan, nil) // Without a state, it asks nothing.
	return r.prepare(wanted, actual, nil, as[string](valueOf(runtime, plan, "state")))
}

// update returns the change from a state, whose VM has been read, to a plan.
func (r *remote) update(ctx context.Context, plan, state, actual, rebuild object) (*change, error) {
	power := as[string](valueOf(runtime, plan, "state"))
	if plan["state"] == state["state"] || power == "" {
		power = r.powerState() // The plan has shown no start or stop.
	}
	wanted, err := r.withImpliedNIC(ctx, plan, state)
	if err != nil {
		return nil, err
	}
	return r.prepare(wanted, actual, rebuild, power)
}

func (v vmResource) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	r, state := &remote{client: v.session.Client(&resp.Diagnostics), memo: loadMemo(ctx, req.Private)}, vmOf(req.State.Raw)
	if r.client == nil {
		return
	}
	exists, err := r.locate(ctx, state)
	if err == nil && !exists {
		resp.State.RemoveResource(ctx)
		return
	}
	noteManaged(v.session.Plans(), state)
	if away, isAway := errors.AsType[*elsewhere](err); isAway {
		resp.Diagnostics.AddWarning(fmt.Sprintf("VM %s is elsewhere", state["name"]),
			fmt.Sprintf("It stays in the state, and the plan assumes that it is unchanged: %s.\n\nWhat to do: %s.", away, away.remedy))
		return
	}
	var whole object
	if err == nil && r.checkReachable() == nil {
		whole, err = r.observe(ctx, state)
	}
	failure, _ := errors.AsType[*client.Error](err)
	// One node that is down must not keep the others' VMs from being planned.
	if err == nil && whole == nil || client.IsUnavailable(err) && failure.Code != "" {
		resp.Diagnostics.AddWarning(fmt.Sprintf("VM %s could not be read", state["name"]),
			fmt.Sprintf("The plan assumes that it is unchanged; %s.", cmp.Or(err, r.checkReachable())))
		state["status"] = "unknown"
		r.store(ctx, state, &resp.State, resp.Private, &resp.Diagnostics)
	} else if !frame.Failed(&resp.Diagnostics, err, "Cannot read VM %s", state["name"]) {
		noteManaged(v.session.Plans(), whole)
		if state["protect"] != true {
			r.memo.adopt(whole, "protect")
		}
		r.store(ctx, r.memo.hideImplied(whole, state), &resp.State, resp.Private, &resp.Diagnostics)
	}
}

func (v vmResource) Update(ctx context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	plan, state := vmOf(req.Plan.Raw), vmOf(req.State.Raw)
	defer v.session.Plans().Changed(ctx, &resp.Diagnostics, fullNameOf(state))
	r := &remote{client: v.session.Client(&resp.Diagnostics), memo: loadMemo(ctx, req.Private), id: as[string](state["id"])}
	ctx, cancel := frame.WithTimeout(ctx, timeoutsOf(ctx, req.Plan, &resp.Diagnostics).Update, changeTimeout, &resp.Diagnostics)
	defer cancel()
	// The plan may only have warned.
	if checkChange(&resp.Diagnostics, plan, state, r.memo); resp.Diagnostics.HasError() {
		return
	}
	// Reading changes the memo.
	changed := changedOrigins(plan, state, r.memo)
	config := vmOf(req.Config.Raw)
	rebuild := addPassword(rebuildRequest(plan, config, changed), passwordOf(req.Config.Raw))
	actual, err := r.readUnchanged(ctx, plan, state)
	var c *change
	if err == nil {
		c, err = r.update(ctx, plan, state, actual, rebuild)
	}
	if frame.Failed(&resp.Diagnostics, err, "Cannot change VM %s", state["name"]) {
		return
	}
	if !newJudge(v.session, &resp.Diagnostics, config).admitsChange(ctx, c, rebuild != nil) {
		return
	}
	err = c.apply(ctx)
	r.memo.ImpliedNetwork = ""
	after, err := r.finish(ctx, plan, state, err)
	if frame.Failed(&resp.Diagnostics, err, "Cannot change VM %s", state["name"]) && len(objects(plan["nic"])) == 0 {
		after["nic"] = state["nic"] // so that the next plan still removes them
	}
	if err == nil {
		r.memo.Applied = fingerprint(config)
		r.memo.Adopted = slices.DeleteFunc(r.memo.Adopted, func(name string) bool { return config[name] != nil })
	} else if !r.isRebuilt {
		for _, name := range changed {
			after[name] = state[name] // No read shows them, and the next plan must still rebuild.
		}
	}
	for name := range r.memo.Hashes {
		if !equal(after[name], state[name]) {
			delete(r.memo.Hashes, name)
		}
	}
	r.store(ctx, after, &resp.State, resp.Private, &resp.Diagnostics)
}

func (v vmResource) Delete(ctx context.Context, req resource.DeleteRequest, resp *resource.DeleteResponse) {
	r, state := &remote{client: v.session.Client(&resp.Diagnostics), memo: loadMemo(ctx, req.Private)}, vmOf(req.State.Raw)
	run, next := v.session.Plans(), loadSuccession(ctx, req.Private)
	defer run.Changed(ctx, &resp.Diagnostics, fullNameOf(state))
	defer run.Deleting()()
	resp.Diagnostics.Append(succession{}.save(ctx, resp.Private)...) // It would stay in the state after an error.
	if resp.Diagnostics.HasError() || frame.Failed(&resp.Diagnostics, infrastructure.ImportFirst(ctx, r.client, run, next.Imports),
		"Cannot replace VM %s, which stays as it is", state["name"]) {
		return
	}
	shutdown := time.Duration(as[int64](valueOf(options, state, "shutdown_timeout"))) * time.Second
	ctx, cancel := frame.WithTimeout(ctx, timeoutsOf(ctx, req.State, &resp.Diagnostics).Delete, deleteTimeout+shutdown, &resp.Diagnostics)
	defer cancel()
	if resp.Diagnostics.HasError() {
		return
	}
	exists, err := r.locate(ctx, state)
	if exists {
		// Before the shutdown, since the node would refuse only the deletion.
		if !newJudge(v.session, &resp.Diagnostics, nil).admitsDeletion(ctx, r.view, state, next) {
			return
		}
		err = r.destroy(ctx, state)
	}
	frame.Failed(&resp.Diagnostics, err, "Cannot destroy VM %s", state["name"])
	r.warn(&resp.Diagnostics, state)
}

func (r *remote) destroy(ctx context.Context, state object) error {
	r.etag = "" // The VMs that this one names may be destroyed meanwhile, which changes it.
	err := r.checkReachable()
	if err == nil && (r.powerState() == running || r.view.Wanted == running) {
		err = r.stop(ctx, state, true)
	}
	if err == nil {
		_, err = client.Run(ctx, r.client, api.OpVmDelete, api.VmDeleteParams{VM: r.id, Trash: new(true)})
	}
	if client.IsMissing(err, "vm") {
		return nil
	}
	return err
}
