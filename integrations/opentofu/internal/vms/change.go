package vms

import (
	"context"
	"maps"
	"slices"
	"strings"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/plans"
	"novacron.internal/provider/internal/spelling"
)

// saysBusy is in the refusal of an edit that the apply repeats until the VM's task has ended.
const saysBusy = "is busy with a task"

const codeMustStop = "provider.must_stop"

// step is one call of an apply, and the same call for the plan.
type step struct {
	dryRun plans.Step
	run    func(context.Context) error
}

// change has the calls that make a VM match a plan, in an order that the nodes accept.
type change struct {
	*remote
	plan, actual object
	// power is the state in which the VM is left.
	power                  string
	mustStop, isUnfiltered bool
	steps                  []step
	// edit is the one request for all settings, which may refer to new disks and NICs.
	edit object
	// leftNetworks are those of the NICs that it removes, by their full names.
	leftNetworks []string
}

// queueTask adds a task that runs only if nobody else has changed the VM since the last step.
func queueTask[P any](c *change, route api.Route[P, api.TaskStarted], params P) {
	c.steps = append(c.steps, step{plans.NewStep(route, params, c.scope()), func(ctx context.Context) error {
		return runTask(ctx, c.remote, route, params)
	}})
}

// queueCall is queueTask for a change that takes effect at once.
func queueCall[P, R any](c *change, route api.Route[P, R], params P) {
	c.steps = append(c.steps, step{plans.NewStep(route, params, c.scope()), func(ctx context.Context) error {
		for peerPolls := 0; ; {
			var response R
			err := c.ifUnchanged(ctx, func(condition client.Option) (err error) {
				response, err = client.Call(ctx, c.client, route, params, condition, client.InProject(c.project()))
				return err
			})
			if err == nil {
				if edited, is := any(response).(api.Vm); is {
					if err := c.awaitGrowth(ctx, edited); err != nil {
						return err
					}
				}
				return c.read(ctx)
			}
			// Unlike a task, an edit does not queue behind a migration or a backup.
			mayPass := client.HasCode(err, "vm.conflict") && strings.Contains(err.Error(), saysBusy)
			if c.isBehind(err) {
				peerPolls++
				mayPass = peerPolls <= maxPeerPolls
			}
			if !mayPass || !pause(ctx) {
				return err
			}
		}
	}})
}

func runTask[P any](ctx context.Context, r *remote, route api.Route[P, api.TaskStarted], params P) error {
	var task api.Task
	err := r.ifUnchanged(ctx, func(condition client.Option) (err error) {
		task, err = client.Run(ctx, r.client, route, params, condition, client.InProject(r.project()))
		return err
	})
	if err != nil {
		return err
	}
	r.noteWarning(task)
	return r.read(ctx)
}

// prepare returns the change that makes the VM match the plan, and leaves it in that power state.
// Actual is all of the VM. Rebuild has the members of that request, if there is to be one.
func (r *remote) prepare(plan, actual, rebuild object, power string) (*change, error) {
	c := &change{remote: r, plan: plan, actual: actual, power: power, isUnfiltered: wouldBeUnfiltered(plan, actual)}
	reasons := whyStop(plan, actual, r.memo.Drives)
	if c.isUnfiltered {
		reasons = append(reasons, unfilteredReason)
	}
	c.mustStop = r.powerState() == running && (power == stopped || len(reasons) > 0 || rebuild != nil)
	if c.mustStop && power == running && rebuild == nil && plan["allow_restart"] == false {
		return nil, &client.Error{
			Code:   codeMustStop,
			Detail: "the VM is running, and must be stopped for: " + strings.Join(reasons, ", "),
			Remedy: `set allow_restart = true, or state = "stopped"`,
		}
	}
	c.queueAll(rebuild)
	return c, nil
}

// dryRuns returns the calls of apply, but for a restart that only their result calls for.
func (c *change) dryRuns() (all []plans.Step) {
	if c.mustStop {
		all = append(all, c.stopDryRun(c.plan))
	}
	for _, step := range c.steps {
		all = append(all, step.dryRun)
	}
	if c.power == running && (c.mustStop || c.powerState() == stopped) {
		all = append(all, c.startDryRun())
	}
	return all
}

func (c *change) mayRestart() bool {
	return c.power == running && c.powerState() == running && c.plan["allow_restart"] == true
}

func (c *change) apply(ctx context.Context) error {
	if c.mustStop {
		if err := c.stop(ctx, c.plan, c.plan["force_stop"] == true); err != nil {
			return err
		}
	}
	for _, step := range c.steps {
		if err := step.run(ctx); err != nil {
			if c.mustStop && c.power == running && c.isUnfiltered {
				c.warnings = append(c.warnings, "the VM stays stopped, because its new NIC may lack its firewall rules")
			} else if c.mustStop && c.power == running {
				// A refused change is no reason for a longer downtime.
				if failure := c.start(ctx); failure != nil {
					c.warnings = append(c.warnings, "the VM was stopped for the change, and did not start again: "+failure.Error())
				}
			}
			return err
		}
	}
	if c.mayRestart() && valueOr(c.view.RestartNeeded, false) {
		if err := c.stop(ctx, c.plan, c.plan["force_stop"] == true); err != nil {
			return err
		}
	}
	if c.power == running && c.powerState() == stopped {
		return c.start(ctx)
	}
	return nil
}

// queueAll puts what takes something from the VM after what replaces it, where the nodes allow that.
func (c *change) queueAll(rebuild object) {
	project := c.project()
	c.edit = differing(slices.Concat(editable, settings), project, c.plan, c.actual)
	firmware := object{}
	for _, f := range settings {
		if _, differs := c.edit[f.api]; differs && slices.Contains(firmwareSettings, f.name) {
			firmware = differing(settings, project, c.plan, nil, firmwareSettings...)
		}
		if f.fixed || slices.Contains(firmwareSettings, f.name) {
			delete(c.edit, f.api)
		}
	}
	pairs, unlisted := pairNICs(project, objects(c.plan["nic"]), objects(c.actual["nic"]))
	if c.plan["nic"] == nil {
		unlisted = nil // The configuration leaves the NIC to the node.
	}
	if c.mustMakeWay(pairs, unlisted) {
		c.removeNICs(unlisted)
		unlisted = nil
	}
	c.rename()
	// A running guest gets no new NIC before its new rules. If it keeps no NIC for them, it is stopped.
	rulesFirst := c.powerState() == running && slices.ContainsFunc(pairs, isFiltered)
	if rulesFirst {
		c.changeFirewall()
	}
	c.changeNICs(pairs)
	if !rulesFirst {
		c.changeFirewall()
	}
	c.changeDisks(rebuild != nil)
	c.changeISOs()
	c.removeNICs(unlisted)
	removed, protects := removedDisks(c.plan, c.actual), false
	if len(removed) > 0 || rebuild != nil {
		protects = c.edit["protect"] == true // It would refuse them, and so comes last.
		delete(c.edit, "protect")
	}
	if line, differs := c.edit["append"]; differs && rebuild["kernel"] != nil {
		rebuild["append"] = line // It needs the kernel.
		delete(c.edit, "append")
	}
	// UEFI cannot boot from every bus: it goes before such a disk comes, and comes after it went.
	if firmware["firmware"] == "bios" {
		queueTask(c, api.OpVmFirmwareChange, withMembers(api.VmFirmwareChangeParams{VM: c.id}, firmware))
	}
	if len(c.edit) > 0 {
		queueCall(c, api.OpVmEdit, withMembers(api.VmEditParams{VM: c.id}, c.withPeerNames(c.edit)))
	}
	for _, disk := range removed {
		queueTask(c, api.OpVmDiskRemove, api.VmDiskRemoveParams{VM: c.id, Disk: as[string](disk["name"])})
	}
	if len(firmware) > 0 && firmware["firmware"] != "bios" {
		queueTask(c, api.OpVmFirmwareChange, withMembers(api.VmFirmwareChangeParams{VM: c.id}, firmware))
	}
	if rebuild != nil {
		params := withMembers(api.VmRebuildParams{VM: c.id}, rebuild)
		c.steps = append(c.steps, step{plans.NewStep(api.OpVmRebuild, params, c.scope()), func(ctx context.Context) error {
			err := runTask(ctx, c.remote, api.OpVmRebuild, params)
			c.isRebuilt = err == nil
			return err
		}})
	}
	if protects {
		queueCall(c, api.OpVmEdit, api.VmEditParams{VM: c.id, Protect: new(true)})
	}
}

// mustMakeWay says whether NICs must go first: the new ones need their place, their name or their PCI or
// MAC address, or the VM leaves the project of their networks.
func (c *change) mustMakeWay(pairs, unlisted []object) bool {
	takesMAC := slices.ContainsFunc(objects(c.plan["nic"]), func(nic object) bool {
		return slices.ContainsFunc(unlisted, func(old object) bool { return macAddress.same("", nic["mac"], old["mac"]) })
	})
	takesName := slices.ContainsFunc(unlisted, func(old object) bool {
		return slices.ContainsFunc(as[[]any](c.plan["boot_order"]), func(name any) bool { return plainName.same("", name, old["name"]) })
	})
	// The guest's name for a NIC with a kept PCI address passes only to a NIC of the same number.
	takesAddress := slices.ContainsFunc(pairs, func(old object) bool { return old == nil }) &&
		slices.ContainsFunc(c.view.Nics, func(view api.NicView) bool {
			return view.KeptAddress != nil && slices.ContainsFunc(unlisted, func(old object) bool { return old["mac"] == view.MAC })
		})
	return len(pairs)+len(unlisted) > plainNICs || takesAddress || takesMAC || takesName || c.newProject() != c.project()
}

func (c *change) newProject() string {
	if isSet(c.plan["project"]) {
		return lower(as[string](c.plan["project"]))
	}
	return c.project()
}

func (c *change) rename() {
	project, short := c.newProject(), shortName(c.plan)
	if short == "" {
		short = spelling.Short(c.view.Name) // The new one is unknown.
	}
	if project != c.project() {
		queueCall(c, api.OpVmEdit, api.VmEditParams{VM: c.id, Name: new(project + "_" + short)})
		c.movedTo = project
	} else if !strings.EqualFold(short, spelling.Short(c.view.Name)) {
		queueCall(c, api.OpVmEdit, api.VmEditParams{VM: c.id, Name: &short})
	}
}

func (c *change) removeNICs(unlisted []object) {
	for _, nic := range unlisted {
		mac := as[string](nic["mac"])
		if slices.ContainsFunc(c.view.Nics, func(view api.NicView) bool {
			return view.MAC == mac && valueOr(view.Publishes, len(c.view.Publish) > 0)
		}) {
			// A NIC must have no ports when it is removed.
			queueCall(c, api.OpVmEdit, api.VmEditParams{VM: c.id, Publish: []api.PublishedPort{}})
			c.edit["publish"] = valueOf(editable, c.plan, "publish")
		}
		c.leftNetworks = append(c.leftNetworks, c.networkOf(mac))
		queueTask(c, api.OpVmNicRemove, api.VmNicRemoveParams{VM: c.id, NIC: mac})
	}
}

func (c *change) networkOf(mac string) string {
	for _, nic := range c.view.Nics {
		if name := valueOr(nic.Network, ""); nic.MAC == mac {
			return spelling.ProjectOf(name) + "_" + spelling.Short(name)
		}
	}
	return ""
}

func (c *change) changeNICs(pairs []object) {
	models := object{}
	for i, nic := range objects(c.plan["nic"]) {
		if pairs[i] == nil {
			continue
		}
		if members := nicChanges(nic, pairs[i], "ips", "mac", "anti_spoofing", "rate_limit", "trunk"); len(members) > 0 {
			queueCall(c, api.OpVmNicEdit, withMembers(api.VmNicEditParams{VM: c.id, NIC: as[string](pairs[i]["mac"])}, members))
		}
		if model := nicChanges(nic, pairs[i], "model")["model"]; model != nil {
			models[as[string](pairs[i]["name"])] = model
			c.edit["nic_models"] = models
		}
	}
	for i, nic := range objects(c.plan["nic"]) {
		if pairs[i] == nil {
			members := newNIC(nic)
			queueTask(c, api.OpVmNicAdd, withMembers(api.VmNicAddParams{VM: c.id}, members))
			if members["network"] == userNetwork {
				c.edit["host_loopback"] = c.plan["host_loopback"]
			}
		}
	}
}

// newNIC returns the members that differ from the defaults, which older nodes may not know.
func newNIC(nic object) object {
	members := differing(nicFields, "", nic, written(nicFields, nil))
	members["network"] = lower(as[string](nic["network"]))
	return members
}

func firewallOf(vm object) object {
	if firewall := as[object](vm["firewall"]); firewall != nil {
		return firewall
	}
	return object{"inbound": "allow", "outbound": "allow", "rules": none}
}

func firewallChanges(project string, plan, actual object) object {
	if !isKnown(plan["firewall"]) {
		return nil
	}
	return differing(firewallFields, project, firewallOf(plan), firewallOf(actual))
}

func (c *change) changeFirewall() {
	if len(firewallChanges(c.project(), c.plan, c.actual)) > 0 {
		// In one call, so that the VM is never without its rules.
		members := c.withPeerNames(differing(firewallFields, "", firewallOf(c.plan), nil))
		queueCall(c, api.OpVmFirewallEdit, withMembers(api.VmFirewallEditParams{VM: c.id, Reset: new(c.plan["firewall"] == nil)}, members))
	}
}

func (c *change) changeDisks(isRebuilt bool) {
	disks, buses := objects(c.plan["disk"]), object{}
	if findDisk(c.plan["disk"], rootDisk) == nil && findDisk(c.actual["disk"], rootDisk) != nil {
		disks = slices.Concat([]object{{"name": rootDisk, "pool": c.plan["pool"]}}, disks)
	}
	for _, disk := range disks {
		name, actual := strings.TrimSpace(as[string](disk["name"])), findDisk(c.actual["disk"], disk["name"])
		changed := func(names ...string) object { return differing(diskFields, "", disk, actual, names...) }
		if name == "" {
			continue // Only the apply knows it.
		} else if actual == nil {
			members := changed("size", "pool", "bus")
			if rootBus := valueOf(diskFields, findDisk(c.plan["disk"], rootDisk), "bus"); members["bus"] == nil && rootBus != nil {
				members["bus"] = rootBus // The root disk gets it only with the edit.
			}
			queueTask(c, api.OpVmDiskAdd, withMembers(api.VmDiskAddParams{VM: c.id, Name: name}, members))
			actual = object{"limit_iops": int64(0), "limit_bandwidth": "0"}
		} else {
			if members := changed("pool"); len(members) > 0 {
				queueTask(c, api.OpVmDiskMove, withMembers(api.VmDiskMoveParams{VM: c.id, Disk: name}, members))
			}
			if members := changed("size"); len(members) > 0 && !(isRebuilt && isRoot(disk)) {
				queueTask(c, api.OpVmDiskResize, withMembers(api.VmDiskResizeParams{VM: c.id, Disk: name}, members))
			}
			if bus := changed("bus")["bus"]; bus != nil {
				buses[name], c.edit["disk_buses"] = bus, buses
			}
		}
		if members := changed("limit_iops", "limit_bandwidth"); len(members) > 0 {
			queueTask(c, api.OpVmDiskLimit, withMembers(api.VmDiskLimitParams{VM: c.id, Disk: name}, members))
		}
	}
}

func (c *change) changeISOs() {
	if !isKnown(c.plan["isos"]) {
		return
	}
	padded := func(vm object) []any {
		return slices.Concat(as[[]any](isoList.value(vm["isos"])), slices.Repeat([]any{emptyDrive}, len(drives)))
	}
	wanted, actual := padded(c.plan), padded(c.actual)
	for i, drive := range drives {
		if params := (api.VmCdromChangeParams{VM: c.id, Drive: drive}); !imageName.same(c.project(), wanted[i], actual[i]) {
			if wanted[i] != emptyDrive {
				params.Iso = new(as[string](wanted[i]))
			}
			queueTask(c, api.OpVmCdromChange, params)
		}
	}
}

// withImpliedNIC returns the plan as converge takes it: its NICs are nil if they stay as they are.
// When the last block is removed, the VM gets the NIC that a new VM would.
func (r *remote) withImpliedNIC(ctx context.Context, plan, state object) (object, error) {
	isOpen := hasOpenNICs(plan)
	if len(objects(plan["nic"])) > 0 && !isOpen {
		return plan, nil
	}
	plan = maps.Clone(plan)
	if plan["nic"] = nil; isOpen || len(objects(state["nic"])) == 0 {
		return plan, nil
	}
	network, err := r.impliedNetwork(ctx)
	plan["nic"] = []any{object{"network": network, "anti_spoofing": true, "trunk": ""}}
	return plan, err
}

// hasOpenNICs says whether only the apply knows in which networks the VM is.
func hasOpenNICs(plan object) bool {
	return isUnknown(plan["nic"]) || slices.ContainsFunc(objects(plan["nic"]), func(nic object) bool {
		return nic == nil || isUnknown(nic["network"]) || isUnknown(nic["bridge"])
	})
}

// impliedNetwork returns the project's default network, or else one that is shared with it, or else user.
func (r *remote) impliedNetwork(ctx context.Context) (string, error) {
	pages, err := client.Pages(ctx, r.client, api.OpNetworkList, api.NetworkListParams{})
	var others []string
	for _, page := range pages {
		for _, network := range page.Networks {
			if network.Default && spelling.ProjectOf(network.Name) == r.project() {
				return spelling.Short(network.Name), nil
			} else if network.Default {
				others = append(others, network.Name)
			}
		}
	}
	if len(others) == 0 {
		return userNetwork, err
	}
	project, err := client.Call(ctx, r.client, api.OpProjectRead, api.ProjectReadParams{Project: r.project()})
	if shared := slices.IndexFunc(others, func(name string) bool { return slices.Contains(project.Networks, name) }); shared >= 0 {
		return spelling.Relative(r.project(), others[shared]), nil
	}
	return userNetwork, err
}
