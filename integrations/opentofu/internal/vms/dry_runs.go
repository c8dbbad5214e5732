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

// creationDryRuns returns the calls that create the VM, in place of old unless that is nil. There are
// none while its name or project is unknown.
func (j *judge) creationDryRuns(ctx context.Context, plan object, old *remote) ([]plans.Step, error) {
	if !isKnown(j.config["name"]) || !isKnown(j.config["project"]) {
		return nil, nil
	}
	project, node := lower(as[string](plan["project"])), strings.TrimSpace(as[string](plan["initial_node"]))
	plan = knownPart(plan, j.config)
	r := &remote{client: j.client, memo: &memo{Drives: drives}, id: shortName(plan), movedTo: project}
	if err := r.resolveNewPeers(ctx, project, plan); err != nil {
		return nil, err
	}
	members := r.withPeerNames(createRequest(plan))
	if members["image"] == nil && members["disk_bytes"] == nil && members["kernel"] == nil && len(unknownValues(j.config)) > 0 {
		members["disk_bytes"] = int64(mib) // It stands for what the VM boots from.
	}
	first := plans.NewStep(api.OpVmCreate, withMembers(api.VmCreateParams{}, members), client.InProject(project), client.OnNode(node))
	if old != nil {
		params := api.PlanVmReplaceParams{VM: old.id, Trash: new(true)}
		if node != "" {
			params.On = &node
		}
		first = plans.NewStep(api.OpPlanVmReplace, withMembers(params, members), client.InProject(project))
	}
	r.view = api.Vm{Name: spelling.Full(project, r.id), State: stopped}
	if members["start"] == true {
		r.view.State = running
	}
	c, err := r.completion(ctx, plan, asCreated(plan, members))
	if err != nil {
		return nil, err
	}
	return append([]plans.Step{first}, c.dryRuns()...), nil
}

// knownPart returns the plan of a new VM without the blocks and values that depend on unknown ones.
func knownPart(plan, config object) object {
	plan = withSmallDisks(resolvedOrigins(plan), config, nil)
	if hasOpenNICs(plan) {
		plan["nic"], plan["publish"], plan["firewall"], plan["host_loopback"] = none, none, nil, false
	}
	if hasOpenNICs(config) || !isKnown(config["disk"]) || !isKnown(config["isos"]) {
		plan["boot_order"] = none
	}
	if !isKnown(config["kernel"]) {
		plan["initrd"], plan["append"] = "", ""
	}
	return plan
}

// withSmallDisks gives the new data disks whose size is unknown the least one.
func withSmallDisks(plan, config, state object) object {
	if isUnknown(plan["disk"]) {
		return plan
	}
	plan, disks := maps.Clone(plan), objects(plan["disk"])
	for i, disk := range disks {
		if isUnknown(findDisk(config["disk"], disk["name"])["size"]) && !isRoot(disk) && findDisk(state["disk"], disk["name"]) == nil {
			disks[i] = maps.Clone(disk)
			disks[i]["size"] = "1M"
		}
	}
	plan["disk"] = items(disks)
	return plan
}

// asCreated returns the VM as the request with these members leaves it.
func asCreated(plan, members object) object {
	vm := maps.Clone(plan)
	vm["firewall"], vm["boot_order"], vm["protect"], vm["disk"] = nil, none, members["protect"] == true, none
	if members["kernel"] != nil && members["append"] == nil {
		vm["append"] = nil // The node has chosen one.
	}
	if vm["isos"] = none; members["iso"] != nil {
		vm["isos"] = append([]any{members["iso"]}, as[[]any](members["extra_isos"])...)
	}
	if root := findDisk(plan["disk"], rootDisk); root != nil {
		root = maps.Clone(root)
		root["limit_iops"], root["limit_bandwidth"] = int64(0), "0"
		vm["disk"] = []any{root}
	}
	return vm
}

func asDescribed(step api.Step) plans.Step {
	return func(*client.Client) (api.Step, error) { return step, nil }
}

func knownItems(list any) []any {
	return slices.DeleteFunc(slices.Clone(as[[]any](list)), isUnknown)
}

// unknownValues returns the attributes and blocks of requests that only the apply knows.
func unknownValues(config object) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(config)), func(name string) bool {
		return isKnown(config[name]) || name == "timeouts" || isOption(name)
	})
}

func isOption(name string) bool {
	return slices.ContainsFunc(options, func(f field) bool { return f.name == name })
}

// aside are the attributes without which the node refuses nothing that it would accept with them.
var aside = []string{
	"user_data", "ssh_keys", "tags", "description", "uuid", "ready", "restart", "autostart", "balancing", "numa", "protect",
	"freeze_backups", "freeze_replicas", "freeze_sites",
}

// asideIfNew are such attributes too, unless the VM has a former value.
var asideIfNew = []string{"image", "kernel", "initrd", "append", "after", "near", "away_from", "where", "publish", "firewall", "boot_order"}

// openValues returns the unknown values that may prevent a refusal of the dry runs, which lack them.
func openValues(config object, isNew bool) []string {
	return slices.DeleteFunc(unknownValues(config), func(name string) bool {
		return slices.Contains(aside, name) || (isNew && slices.Contains(asideIfNew, name))
	})
}

// openForUpdate is openValues for a VM that stays. Which VMs it names matters to the other steps only
// if it leaves its project, or needs room beside them.
func openForUpdate(config, plan, state object, refusal *api.PlanRefusal) []string {
	if refusal == nil {
		return nil
	}
	mayMatter := !equal(plan["project"], state["project"]) || refusal.Code == "vm.capacity"
	return slices.DeleteFunc(openValues(config, false), func(name string) bool {
		return !mayMatter && (slices.Contains(relations, name) || (name == "firewall" && !isUnknown(config[name])))
	})
}

// doubted leaves a refusal to the apply, which asks again before its first step.
func doubted(verdict plans.Verdict, open []string) plans.Verdict {
	verdict.Unknown = append(verdict.Unknown, "only the apply knows "+strings.Join(open, ", ")+
		", and without that the node would refuse: "+strings.TrimSuffix(verdict.Refusal.What+": "+verdict.Refusal.Why, ": "))
	verdict.Refusal = nil
	return verdict
}

// settled leaves out the refusals that the apply outwaits: a running task, and a peer that the node
// has yet to hear of.
func settled(verdict plans.Verdict, r *remote) plans.Verdict {
	verdict.Refusal = nil
	for _, plan := range verdict.Plans {
		if refusal := plan.Refusal; refusal != nil {
			if text := refusal.What + ": " + refusal.Why; !strings.Contains(text, saysBusy) && !r.namesKnownPeer(text) {
				verdict.Refusal = refusal
			}
			break // Later ones may only follow from it.
		}
	}
	return verdict
}

func joined(first, second plans.Verdict) plans.Verdict {
	second.Plans, second.Effects = slices.Concat(first.Plans, second.Plans), slices.Concat(first.Effects, second.Effects)
	second.Unknown, second.Omitted = slices.Concat(first.Unknown, second.Unknown), first.Omitted+second.Omitted
	return second
}

// lasting leaves out a promise that one step ends and a later one gives back, such as a port that
// moves to another NIC.
func lasting(effects []api.PlanEffect) (kept []api.PlanEffect) {
	for i, effect := range effects {
		if effect.Outcome != "ends" || !slices.ContainsFunc(effects[i:], func(later api.PlanEffect) bool {
			isSame := later.VM == effect.VM && later.Kind == effect.Kind && later.Subject == effect.Subject
			return isSame && later.Outcome == "begins" && strings.HasPrefix(later.Text, later.VM+" gets ")
		}) {
			kept = append(kept, effect)
		}
	}
	return kept
}

func losesNIC(vm, name, mac string) string { return vm + " loses NIC " + name + " with the MAC " + mac }

// unjudgedLosses returns what an update may take that the node could not be asked about.
func unjudgedLosses(verdict plans.Verdict, plan, state object, memo *memo) (effects []api.PlanEffect) {
	name := as[string](state["name"])
	if hasOpenDisks(plan) {
		for _, disk := range diskNames(unlistedDisks(plan, state)) {
			effects = append(effects, api.PlanEffect{Text: name + " loses disk " + disk + ", unless a value that only the apply knows lists it"})
		}
	}
	isOpen := hasOpenNICs(plan)
	if !isOpen && (verdict.IsAnswered() || equal(plan["nic"], state["nic"])) {
		return effects
	}
	_, unlisted := pairNICs(as[string](state["project"]), objects(plan["nic"]), memo.allNICs(state))
	for _, nic := range unlisted {
		text := losesNIC(name, as[string](nic["name"]), as[string](nic["mac"]))
		if isOpen {
			text += ", unless a value that only the apply knows lists it"
		} else if len(objects(plan["nic"])) == 0 {
			text += ", unless it is in the default network"
		}
		effects = append(effects, api.PlanEffect{Text: text})
	}
	return effects
}
