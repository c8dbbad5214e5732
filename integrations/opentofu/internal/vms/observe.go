package vms

import (
	"context"
	"maps"
	"slices"
	"strings"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/spelling"
)

const goneSuffix = " (gone)"

// remote is one VM of the cluster, for the length of one of OpenTofu's calls.
type remote struct {
	client *client.Client
	memo   *memo
	id     string
	view   api.Vm
	etag   string
	// firewall belongs to the view, and is nil until it is needed.
	firewall *api.VmFirewall
	// basis is the state, or a new VM's plan, in whose spellings two reads are compared.
	basis object
	// peerNames are the current names of the VMs that the configuration names otherwise.
	peerNames map[string]string
	// movedTo is the project of a dry run's VM, if its view does not say so.
	movedTo   string
	isRebuilt bool
	// warnings are those of the tasks.
	warnings []string
}

func (r *remote) project() string { return spelling.ProjectOf(r.view.Name) }

// scope is the project of the next dry run. That of a new VM may be left to the node.
func (r *remote) scope() client.Option {
	if r.movedTo != "" || r.view.ID == "" {
		return client.InProject(r.movedTo)
	}
	return client.InProject(r.project())
}

func (r *remote) read(ctx context.Context) error {
	view, err := client.Call(ctx, r.client, api.OpVmRead, api.VmReadParams{VM: r.id}, client.ETag(&r.etag))
	if err == nil {
		r.view, r.firewall = view, nil
	}
	return err
}

// spelt returns the actual values, each as the earlier object spells it if that means the same.
func spelt(fields []field, project string, actual, earlier object) object {
	state := object{}
	for _, f := range fields {
		if state[f.name] = actual[f.name]; f.kind.same(project, earlier[f.name], actual[f.name]) {
			state[f.name] = earlier[f.name]
		}
	}
	return state
}

// written turns the members of a response into attributes.
func written(fields []field, members object) object {
	values := object{}
	for _, f := range fields {
		value := members[f.api]
		if value == nil {
			value = f.standard
		}
		values[f.name] = f.kind.write(value)
	}
	return values
}

// observe returns the VM that was read last, with all its disks and NICs, in the spellings and the
// order of an earlier state or plan.
func (r *remote) observe(ctx context.Context, earlier object) (object, error) {
	vm, project := r.view, r.project()
	firewall, err := r.readFirewall(ctx, earlier)
	if err != nil {
		return nil, err
	}
	members := membersOf(vm)
	members["host_loopback"] = slices.ContainsFunc(vm.Nics, func(nic api.NicView) bool {
		return nic.Kind == userNetwork && valueOr(nic.HostLoopback, true)
	})
	named := slices.Concat(vm.After, vm.Near, vm.AwayFrom)
	for _, rule := range objects(firewall["rules"]) {
		named = append(named, peerVM(rule))
	}
	if err := r.resolvePeers(ctx, project, earlier, named); err != nil {
		return nil, err
	}
	r.memo.Shown = map[string][]any{"rules": as[[]any](written(firewallFields, firewall)["rules"])}
	for _, name := range relations {
		r.memo.Shown[name] = as[[]any](members[name])
		texts := []any{}
		for _, other := range as[[]any](members[name]) {
			texts = append(texts, r.peerText(project, as[string](other), as[[]any](earlier[name])))
		}
		members[name] = texts
	}
	actual := written(stored, members)
	maps.Copy(actual, object{
		"id": vm.ID, "name": spelling.Short(vm.Name), "project": project, "node": valueOr(vm.Node, ""),
		"state": r.powerState(), "status": vm.State, "addresses": items(vm.Addresses),
		"restart_needed": valueOr(vm.RestartNeeded, false), "isos": r.isos(earlier),
	})
	r.memo.ISOs = as[[]any](actual["isos"])
	disks := r.disks(earlier)
	actual["pool"] = r.pool(disks, earlier)
	state := spelt(vmFields, project, actual, earlier)
	for _, f := range slices.Concat(origins, options) {
		state[f.name] = resolved(earlier[f.name], f.kind.write(f.standard))
	}
	if state["initial_node"] = earlier["initial_node"]; !isSet(state["initial_node"]) {
		state["initial_node"] = state["node"]
	}
	state["disk"], state["nic"], state["timeouts"] = disks, r.nics(earlier), earlier["timeouts"]
	state["firewall"] = r.firewallState(firewall, earlier)
	r.noteSharedNames()
	return state, nil
}

func (r *remote) noteSharedNames() {
	kernel, _ := r.image(r.view.Kernel)
	initrd, _ := r.image(r.view.Initrd)
	names := map[string]string{"image": valueOr(r.view.Image, ""), "kernel": kernel.Name, "initrd": initrd.Name}
	for _, nic := range r.view.Nics {
		names[lower(nic.MAC)] = valueOr(nic.Network, "")
	}
	r.memo.Shared = map[string]string{}
	for key, name := range names {
		if name != "" {
			r.memo.Shared[key] = spelling.Relative(r.project(), name)
		}
	}
}

func (r *remote) powerState() string {
	switch r.view.State {
	case stopped, "creating", "deleting":
		return stopped
	case "unknown":
		return r.view.Wanted
	}
	return running
}

func (r *remote) pool(disks []any, earlier object) any {
	if root := findDisk(disks, rootDisk); root != nil {
		return root["pool"]
	} else if isSet(earlier["pool"]) {
		return earlier["pool"] // Without a root disk, it is only the default of the others.
	}
	for _, disk := range r.view.Disks {
		if disk.Kind != "cdrom" {
			return disk.Pool
		}
	}
	return "local"
}

func (r *remote) image(id *string) (api.UsedImage, bool) {
	for _, image := range r.view.Images {
		if id != nil && image.ID == *id {
			return image, true
		}
	}
	return api.UsedImage{}, false
}

func (r *remote) isos(earlier object) []any {
	isos, before := []any{}, as[[]any](isoList.value(earlier["isos"]))
	r.memo.Drives = nil
	for i, drive := range drives {
		isos = append(isos, emptyDrive)
		for _, disk := range r.view.Disks {
			if disk.Kind != "cdrom" || lower(disk.Name) != drive {
				continue
			}
			r.memo.Drives = append(r.memo.Drives, drive)
			if image, found := r.image(disk.Image); found {
				isos[i] = spelling.Relative(r.project(), image.Name)
				if i < len(before) && slices.Contains([]string{image.SHA256, image.ID}, lower(spelling.Short(as[string](before[i])))) {
					isos[i] = before[i]
				}
			}
		}
	}
	return as[[]any](isoList.value(isos))
}

func (r *remote) disks(earlier object) []any {
	var actual []any
	r.memo.RootSize, r.memo.RootBus = "", ""
	for _, view := range r.view.Disks {
		if view.Kind != "disk" {
			continue
		}
		disk := written(diskFields, object{
			"size_bytes": view.SizeBytes, "pool": view.Pool, "bus": valueOr(view.Bus, "virtio"),
			"limit_iops": valueOr(view.LimitIops, 0), "limit_bytes_per_second": valueOr(view.LimitBytesPerSecond, 0),
		})
		if disk["name"] = view.Name; isRoot(disk) {
			r.memo.RootSize, r.memo.RootBus = as[string](disk["size"]), as[string](disk["bus"])
		}
		actual = append(actual, disk)
	}
	disks := []any{}
	for _, before := range objects(earlier["disk"]) {
		if disk := findDisk(actual, before["name"]); disk != nil {
			disks = append(disks, spelt(diskFields, "", disk, before))
		}
	}
	for _, disk := range objects(actual) {
		if findDisk(disks, disk["name"]) == nil {
			disks = append(disks, disk)
		}
	}
	return disks
}

func (r *remote) nics(earlier object) []any {
	var actual []object
	for _, view := range r.view.Nics {
		nic := written(nicFields, object{
			"ips": items(view.Addresses), "mac": view.MAC, "model": valueOr(view.Model, "virtio"),
			"anti_spoofing":         view.Network == nil || valueOr(view.AntiSpoofing, true),
			"limit_bits_per_second": valueOr(view.LimitBitsPerSecond, 0), "trunk": valueOr(view.Trunk, ""),
		})
		nic["name"], nic["kind"] = valueOr(view.Name, ""), view.Kind
		switch {
		case view.Network != nil:
			nic["network"] = spelling.Relative(r.project(), *view.Network)
		case view.Kind == userNetwork:
			nic["network"] = userNetwork
		default:
			nic["bridge"] = valueOr(view.Bridge, "")
		}
		actual = append(actual, nic)
	}
	nics, before := []any{}, objects(earlier["nic"])
	pairs, others := pairNICs(r.project(), before, actual)
	for i, nic := range pairs {
		if nic != nil {
			state := spelt(nicFields, r.project(), nic, before[i])
			if meant := r.memo.Shared[as[string](macAddress.value(before[i]["mac"]))]; meant != "" && meant != nic["network"] {
				state["network"] = nic["network"] // It was exchanged for a NIC in a namesake.
			}
			if hasIPs(before[i], nic) {
				state["ips"] = before[i]["ips"]
			}
			nics = append(nics, state)
		}
	}
	return append(nics, items(others)...)
}

// readFirewall returns the members of the firewall, with its rules as parseRule has them.
func (r *remote) readFirewall(ctx context.Context, earlier object) (object, error) {
	if len(r.view.Networks) == 0 && earlier["firewall"] == nil {
		return object{"inbound": "allow", "outbound": "allow"}, nil // It would filter nothing.
	}
	if r.firewall == nil {
		firewall, err := client.Call(ctx, r.client, api.OpVmFirewallRead, api.VmFirewallReadParams{VM: r.id})
		if err != nil {
			return nil, err
		}
		r.firewall = &firewall
	}
	rules := []any{}
	for _, rule := range r.firewall.Rules {
		var peer any
		if shown := valueOr(rule.Peer, ""); strings.HasPrefix(shown, "network:") {
			peer = "network:" + spelling.Relative(r.project(), strings.TrimPrefix(shown, "network:"))
		} else if subnetPattern.MatchString(shown) {
			peer = shown
		} else if shown != "" {
			peer = "vm:" + shown
		}
		rules = append(rules, object{"action": rule.Action, "direction": rule.Direction, "traffic": rule.Traffic, "peer": peer})
	}
	return object{"inbound": r.firewall.Inbound, "outbound": r.firewall.Outbound, "rules": rules}, nil
}

func (r *remote) firewallState(members, earlier object) any {
	rules, before := objects(members["rules"]), as[object](earlier["firewall"])
	r.memo.Rules = nil
	if before == nil && len(rules) == 0 && members["inbound"] == "allow" && members["outbound"] == "allow" {
		return nil
	}
	wanted := objects(valueOf(firewallFields, before, "rules"))
	var texts []any
	for _, rule := range wanted {
		texts = append(texts, peerVM(rule))
	}
	for i, rule := range rules {
		if name := peerVM(rule); name != "" {
			rule["peer"] = "vm:" + r.peerText(r.project(), name, slices.Concat(texts[min(i, len(texts)):], texts))
		}
	}
	actual := written(firewallFields, members)
	r.memo.Rules = as[[]any](actual["rules"])
	return spelt(firewallFields, r.project(), actual, before)
}

// hideImplied leaves out the root disk and the NIC that a VM has without a block. A NIC that was
// exchanged by hand stays, and so shows in the plan.
func (m *memo) hideImplied(whole, earlier object) object {
	state := maps.Clone(whole)
	m.ImpliedNIC = nil
	if findDisk(earlier["disk"], rootDisk) == nil {
		state["disk"] = slices.DeleteFunc(slices.Clone(as[[]any](whole["disk"])), func(disk any) bool { return isRoot(as[object](disk)) })
	}
	if nics := objects(whole["nic"]); len(objects(earlier["nic"])) == 0 && len(nics) == 1 && nics[0]["anti_spoofing"] == true {
		if network := as[string](nics[0]["network"]); m.ImpliedNetwork == "" || spelling.Short(network) == m.ImpliedNetwork {
			state["nic"], m.ImpliedNetwork, m.ImpliedNIC = none, spelling.Short(network), nics[0]
		}
	}
	return state
}
