package vms

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"

	"novacron.internal/provider/internal/spelling"
)

// ModifyPlan makes the plan from the configuration and the state alone. The framework's proposal
// pairs blocks by position, which would give a NIC the MAC address of its removed neighbour.
func (v vmResource) ModifyPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) {
	config, state := vmOf(req.Config.Raw), vmOf(req.State.Raw)
	j := newJudge(v.session, &resp.Diagnostics, config)
	if req.Plan.Raw.IsNull() {
		j.destruction(ctx, state)
		return
	}
	memo := &memo{}
	if state != nil { // Otherwise it is that of the VM which this one replaces.
		memo = loadMemo(ctx, req.Private)
	}
	plan, next := planVM(config, state, memo), succession{ID: as[string](state["id"])}
	changed := changedOrigins(plan, state, memo)
	switch {
	case state == nil:
		if j.imageMayGiveHardware(ctx, plan) {
			leaveToImage(plan, config)
		}
		if checkNew(&resp.Diagnostics, plan, config); !resp.Diagnostics.HasError() {
			next = j.creation(ctx, plan, loadSuccession(ctx, req.Private))
		}
	case len(changed) > 0 && isUnknown(plan["rebuild"]):
		invalid(&resp.Diagnostics, path.Root("rebuild"), "the plan must know whether to rebuild or to replace the VM; use a value that is known before the apply")
	case len(changed) > 0 && !rebuilds(plan, changed):
		for _, name := range changed {
			resp.RequiresReplace.Append(path.Root(name))
		}
		next = j.plannedReplacement(ctx, state)
	default:
		j.update(ctx, plan, state, memo)
		planRuntime(plan, state, memo)
	}
	resp.Diagnostics.Append(next.save(ctx, resp.Private)...)
	resp.Plan.Raw = fromPlain(req.Plan.Raw.Type(), plan)
}

// changedOrigins returns the changed attributes that only a rebuild or a replacement can give a VM.
func changedOrigins(plan, state object, memo *memo) (names []string) {
	for _, f := range vmFields {
		// What an import could not read is null, and takes the configuration's word.
		if f.fixed && state[f.name] != nil && !equal(plan[f.name], state[f.name]) && !memo.mayBe(f.name, plan[f.name]) {
			names = append(names, f.name)
		}
	}
	return names
}

// rebuilds says whether a rebuild gives the VM all that has changed of its origins.
func rebuilds(plan object, changed []string) bool {
	isChanged := func(f field) bool { return slices.Contains(changed, f.name) }
	return plan["rebuild"] == true && len(changed) > 0 && !slices.ContainsFunc(settings, isChanged)
}

// rebuildRequest returns the members of the request that rebuilds the VM, or nil if none is made.
func rebuildRequest(plan, config object, changed []string) object {
	if !rebuilds(plan, changed) {
		return nil
	}
	members := differing(origins, "", plan, nil, changed...)
	// The node does not know the image of a restored VM.
	if image := imageName.value(plan["image"]); as[string](image) != "" {
		members["image"] = image
	}
	// Without it, the root disk keeps its size unless the image is larger.
	if size := valueOf(diskFields, findDisk(config["disk"], rootDisk), "size"); size != nil {
		members["disk_bytes"] = size
	}
	return members
}

// planFields keeps the state's value where the configuration spells it differently, or omits one
// that has no default. The defaults, as they are written, go before the fields' own.
func planFields(fields []field, project string, config, state, defaults object) object {
	plan := object{}
	for _, f := range fields {
		value := config[f.name]
		if value == nil {
			if value = defaults[f.name]; value == nil {
				value = f.kind.write(f.standard)
			}
		}
		if value == nil && state == nil {
			value = unknown
		} else if value == nil || f.kind.same(project, value, state[f.name]) {
			value = state[f.name]
		}
		plan[f.name] = value
	}
	return plan
}

func planVM(config, state object, memo *memo) object {
	project := as[string](state["project"])
	plan := planFields(vmFields, project, config, state, vmDefaults(config, state))
	plan["timeouts"] = config["timeouts"]
	for _, f := range options {
		// The state of release 290191266 lacks the later options, which is no reason for an update.
		if state != nil && state[f.name] == nil && config[f.name] == nil {
			plan[f.name] = nil
		}
	}
	for _, name := range memo.Adopted {
		if config[name] == nil {
			plan[name] = state[name]
		}
	}
	if state["initial_node"] != nil {
		plan["initial_node"] = state["initial_node"]
	}
	for name, hash := range memo.Hashes {
		if state[name] != nil && hash == lower(spelling.Short(as[string](config[name]))) {
			plan[name] = state[name]
		}
	}
	for _, f := range origins {
		reference, exact := as[string](config[f.name]), memo.Shared[f.name]
		if exact != "" && as[string](state[f.name]) != "" && strings.Contains(reference, "_") && !namesContent(reference) {
			if plan[f.name] = reference; sameImage(project, reference, exact) {
				plan[f.name] = state[f.name]
			}
		}
	}
	if memo.ISOs != nil && isSet(config["isos"]) && !isoList.same(project, config["isos"], memo.ISOs) {
		plan["isos"] = config["isos"]
	}
	if !equal(plan["project"], state["project"]) {
		plan["name"] = config["name"] // The state's spelling may name the former project.
	}
	plan["disk"] = planBlocks(config["disk"], func(_ int, disk object) object {
		defaults := object{}
		if config["pool"] != nil || (isRoot(disk) && isSet(plan["pool"])) {
			defaults["pool"] = plan["pool"]
		}
		return planFields(diskFields, project, disk, findDisk(state["disk"], disk["name"]), defaults)
	})
	pairs, _ := pairNICs(project, objects(config["nic"]), memo.exactNICs(state))
	plan["nic"] = planBlocks(config["nic"], func(i int, nic object) object {
		planned := planFields(nicFields, project, nic, pairs[i], nil)
		if pairs[i] != nil {
			planned["network"] = pairs[i]["written"]
		}
		if pairs[i] != nil && hasIPs(nic, pairs[i]) {
			planned["ips"] = pairs[i]["ips"]
		}
		for _, place := range []string{"network", "bridge"} {
			if nic[place] == nil {
				planned[place] = nil
			}
		}
		return planned
	})
	for _, name := range []string{"disk", "nic"} {
		respellMoved(as[[]any](plan[name]), as[[]any](config[name]), as[[]any](state[name]))
	}
	plan["firewall"] = config["firewall"]
	if firewall, isThere := config["firewall"].(object); isThere {
		earlier := as[object](state["firewall"])
		planned := planFields(firewallFields, project, firewall, earlier, policyDefaults(firewall, earlier))
		if memo.Rules != nil && isSet(firewall["rules"]) && !fieldOf(firewallFields, "rules").kind.same(project, firewall["rules"], memo.Rules) {
			planned["rules"] = firewall["rules"]
		}
		plan["firewall"] = planned
	}
	return plan
}

// respellMoved gives blocks that have changed their position the configuration's spelling. OpenTofu
// accepts another one only if the state has it at the same position.
func respellMoved(plan, config, state []any) {
	for i, block := range plan {
		planned, earlier := as[object](block), object(nil)
		if i < len(state) {
			earlier = as[object](state[i])
		}
		for name, written := range as[object](config[i]) {
			if written != nil && !equal(planned[name], earlier[name]) {
				planned[name] = written
			}
		}
	}
}

func planBlocks(config any, planOne func(int, object) object) any {
	if isUnknown(config) {
		return unknown
	}
	all := []any{}
	for i, block := range as[[]any](config) {
		if !isUnknown(block) {
			block = planOne(i, as[object](block))
		}
		all = append(all, block)
	}
	return all
}

// vmDefaults returns the defaults that follow from other attributes.
func vmDefaults(config, state object) object {
	defaults := object{}
	given := func(name string) any {
		if config[name] == nil {
			return fieldOf(vmFields, name).kind.value(state[name])
		} else if !isKnown(config[name]) {
			return unknown
		}
		return valueOf(vmFields, config, name)
	}
	imply := func(cause any, holds bool, implied object) {
		for name, value := range implied {
			if isUnknown(cause) {
				defaults[name] = unknown
			} else if holds && !isUnknown(defaults[name]) {
				defaults[name] = value
			}
		}
	}
	windows := object{"secure_boot": state["secure_boot"]}
	if state == nil || (config["firmware"] != nil && given("firmware") != "uefi") || (config["chipset"] != nil && given("chipset") != "q35") {
		windows["secure_boot"] = given("firmware") != "bios" && given("chipset") != "i440fx"
		if isUnknown(given("firmware")) || isUnknown(given("chipset")) {
			windows["secure_boot"] = unknown
		}
	}
	for name, value := range windowsDefaults {
		windows[name] = fieldOf(settings, name).kind.write(value)
	}
	imply(given("os"), given("os") == "windows", windows)
	imply(given("kernel"), as[string](given("kernel")) != "", object{"append": "console=ttyS0"})
	imply(config["secure_boot"], config["secure_boot"] == true, object{"firmware": "uefi", "chipset": "q35"})
	name := as[string](config["name"])
	if strings.Contains(name, "_") {
		defaults["project"] = spelling.ProjectOf(name)
	} else if isUnknown(config["name"]) {
		defaults["project"] = unknown
	}
	defaults["pool"] = findDisk(config["disk"], rootDisk)["pool"]
	if hasOpenDisks(config) {
		defaults["pool"] = unknown
	}
	return defaults
}

// policyDefaults follow the apply file: to allow something means that the rest is not allowed, and
// to remove the last such rule opens nothing.
func policyDefaults(config, state object) object {
	defaults := object{}
	rules := objects(valueOf(firewallFields, config, "rules"))
	for policy, direction := range map[string]string{"inbound": "in", "outbound": "out"} {
		first := slices.IndexFunc(rules, func(rule object) bool { return rule["direction"] == direction })
		switch {
		case !isKnown(config["rules"]):
			defaults[policy] = unknown
		case first >= 0 && rules[first]["action"] == "allow":
			defaults[policy] = "deny"
		case state == nil:
			defaults[policy] = "allow"
		}
	}
	return defaults
}

// calm are the attributes whose change never stops a guest.
var calm = []string{
	"pool", "tags", "description", "protect", "restart", "autostart", "after", "ready", "near", "away_from", "where",
	"network_rate", "balancing", "numa", "cpu_shares", "on_node_loss", "replicate", "on_host_shutdown", "firewall", "timeouts",
	"freeze_backups", "freeze_replicas", "freeze_sites",
}

// planRuntime makes unknown what the update may change, and no more: others depend on the addresses.
func planRuntime(plan, state object, memo *memo) {
	mayRestart := plan["allow_restart"] != false
	isDue := mayRestart && state["restart_needed"] == true
	if equal(plan, state) && !isDue {
		return
	}
	isCalm := !isDue && state["status"] != "unknown"
	for name := range plan {
		isCalm = isCalm && (equal(plan[name], state[name]) || isOption(name) || slices.Contains(calm, name))
	}
	if !isCalm {
		plan["restart_needed"], plan["status"] = unknown, unknown
	}
	nics := memo.allNICs(state)
	isReserved := len(nics) > 0 && !slices.ContainsFunc(nics, func(nic object) bool {
		return nic["kind"] == "bridge" || (nic["kind"] == "lan" && len(as[[]any](nic["ips"])) == 0)
	})
	isAwaited := plan["wait_for_address"] != false && len(as[[]any](state["addresses"])) == 0 && plan["state"] != stopped
	// A rebuilt guest has the same MAC addresses, and so gets the same leases.
	mayBoot := plan["state"] != state["state"] ||
		(mayRestart && !isCalm && plan["state"] != stopped && !rebuilds(plan, changedOrigins(plan, state, memo)))
	if isAwaited || !keepsAddresses(plan, state, nics) || (!isReserved && mayBoot) {
		plan["addresses"] = unknown
	}
}

// keepsAddresses says whether the VM stays in its networks, with its IP and MAC addresses.
func keepsAddresses(plan, state object, actual []object) bool {
	wanted := objects(plan["nic"])
	if equal(plan["nic"], state["nic"]) {
		return true
	}
	pairs, others := pairNICs(as[string](state["project"]), wanted, actual)
	for i, nic := range wanted {
		// A NIC that moves to a namesake of its network has no name yet.
		if pairs[i] == nil || isUnknown(nic["name"]) || !isKnown(nic["ips"]) || !isKnown(nic["mac"]) || len(nicChanges(nic, pairs[i], "ips", "mac")) > 0 {
			return false
		}
	}
	return len(wanted) > 0 && len(others) == 0
}

func checkNew(found *diag.Diagnostics, plan, config object) {
	isGiven := func(name string) bool { return config[name] != nil && config[name] != "" && !equal(config[name], none) }
	if !slices.ContainsFunc([]string{"image", "kernel", "isos", "disk"}, isGiven) {
		invalid(found, path.Root("image"), "a new VM needs an image, isos, a kernel or a disk named root")
	}
	for _, name := range []string{"initrd", "append"} {
		if isGiven(name) && !isGiven("kernel") {
			invalid(found, path.Root(name), "%s needs a kernel", name)
		}
	}
	for i, disk := range objects(config["disk"]) {
		if isSet(disk["name"]) && disk["size"] == nil && !(isRoot(disk) && isGiven("image")) {
			invalid(found, path.Root("disk").AtListIndex(i), "the new disk %s needs a size", disk["name"])
		}
	}
	if nics := objects(plan["nic"]); len(nics) > 0 && isSet(nics[0]["bridge"]) && isSet(nics[0]["mac"]) {
		invalid(found, path.Root("nic").AtListIndex(0), "a new NIC on a bridge cannot ask for a MAC address; use a lan")
	}
}

// checkChange refuses what no request can ask for, and a stop that the configuration does not allow.
func checkChange(found *diag.Diagnostics, plan, state object, memo *memo) {
	actual := memo.withRoot(state)
	refuse := func(at, format string, arguments ...any) {
		found.AddAttributeError(path.Root(at), fmt.Sprintf("Cannot change VM %s", actual["name"]), fmt.Sprintf(format, arguments...))
	}
	pairs, _ := pairNICs(as[string](actual["project"]), objects(plan["nic"]), objects(actual["nic"]))
	for i, nic := range objects(plan["nic"]) {
		if isSet(nic["bridge"]) && (pairs[i] == nil || len(nicChanges(nic, pairs[i], "mac")) > 0) {
			refuse("nic", "Only a new VM can get a NIC on a bridge, and its MAC address is fixed.\n\nWhat to do: create a lan on the bridge %s, and use that network.", nic["bridge"])
		}
	}
	reasons := whyStop(plan, actual, memo.Drives)
	// A NIC without a block is not in the state, and may be one that the firewall filters.
	if (len(objects(state["nic"])) > 0 || memo.ImpliedNetwork == userNetwork) && wouldBeUnfiltered(plan, actual) {
		reasons = append(reasons, unfilteredReason)
	}
	isRebuilt := rebuilds(plan, changedOrigins(plan, state, memo))
	if len(reasons) > 0 && !isRebuilt && valueOf(runtime, actual, "state") == running && valueOf(runtime, plan, "state") == running && plan["allow_restart"] == false {
		refuse("allow_restart", "The VM is running, and must be stopped for: %s.\n\nWhat to do: set allow_restart = true, or state = \"stopped\".", strings.Join(reasons, ", "))
	}
}

// hasOpenDisks says whether only the apply knows which disks the VM has.
func hasOpenDisks(plan object) bool {
	return isUnknown(plan["disk"]) || slices.ContainsFunc(objects(plan["disk"]), func(disk object) bool { return !isSet(disk["name"]) })
}

// removedDisks is empty while a disk's name is unknown.
func removedDisks(plan, actual object) []object {
	if hasOpenDisks(plan) {
		return nil
	}
	return unlistedDisks(plan, actual)
}

// unlistedDisks returns the data disks that the plan does not name.
func unlistedDisks(plan, actual object) (removed []object) {
	for _, disk := range objects(actual["disk"]) {
		if !isRoot(disk) && findDisk(plan["disk"], disk["name"]) == nil {
			removed = append(removed, disk)
		}
	}
	return removed
}

const unfilteredReason = "new firewall rules together with its first NIC in a guest network, which would be up before them"

func isFiltered(nic object) bool { return nic["kind"] == "private" || nic["kind"] == "lan" }

// wouldBeUnfiltered says whether a NIC must come before its rules: the nodes take rules only for a
// VM that has a NIC in a guest network.
func wouldBeUnfiltered(plan, actual object) bool {
	project, nics := as[string](actual["project"]), objects(plan["nic"])
	pairs, _ := pairNICs(project, nics, objects(actual["nic"]))
	return plan["firewall"] != nil && len(firewallChanges(project, plan, actual)) > 0 && !slices.ContainsFunc(pairs, isFiltered) &&
		!slices.ContainsFunc(nics, func(nic object) bool { return nic == nil || isUnknown(nic["network"]) }) &&
		slices.ContainsFunc(nics, func(nic object) bool {
			return isSet(nic["network"]) && lower(as[string](nic["network"])) != userNetwork
		})
}

// whyStop returns the changes that the nodes refuse for a running VM.
func whyStop(plan, actual object, existingDrives []string) []string {
	project := as[string](actual["project"])
	reasons := slices.Sorted(maps.Keys(differing(settings, project, plan, actual, firmwareSettings...)))
	for _, disk := range objects(plan["disk"]) {
		earlier, bus := findDisk(actual["disk"], disk["name"]), valueOf(diskFields, disk, "bus")
		if bus == nil {
			bus = valueOf(diskFields, findDisk(actual["disk"], rootDisk), "bus")
		}
		if earlier == nil && isSet(disk["name"]) && bus == "sata" {
			reasons = append(reasons, fmt.Sprint("the new SATA disk ", disk["name"]))
		} else if earlier != nil && len(differing(diskFields, project, disk, earlier, "bus")) > 0 {
			reasons = append(reasons, fmt.Sprint("the bus of the disk ", disk["name"]))
		}
	}
	for _, disk := range removedDisks(plan, actual) {
		if valueOf(diskFields, disk, "bus") == "sata" {
			reasons = append(reasons, fmt.Sprint("removing the SATA disk ", disk["name"]))
		}
	}
	pairs, _ := pairNICs(project, objects(plan["nic"]), objects(actual["nic"]))
	for i, nic := range objects(plan["nic"]) {
		for _, name := range slices.Sorted(maps.Keys(nicChanges(nic, pairs[i], "ips", "mac", "model"))) {
			if pairs[i] != nil {
				reasons = append(reasons, fmt.Sprintf("the %s of the NIC %s", name, pairs[i]["name"]))
			}
		}
	}
	for i, iso := range as[[]any](isoList.value(plan["isos"])) {
		if iso != emptyDrive && !slices.Contains(existingDrives, drives[i]) {
			reasons = append(reasons, "the new drive "+drives[i])
		}
	}
	return reasons
}
