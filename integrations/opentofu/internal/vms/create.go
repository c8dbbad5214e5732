package vms

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/spelling"
)

// maxCreations limits how often a creation begins anew after its node has stopped.
const maxCreations = 3

// createRequest returns the members of the request for a new VM. It starts the VM only if that
// leaves nothing to do: a guest must not run before its disks and its firewall are there.
func createRequest(plan object) object {
	members := differing(slices.Concat(origins, editable, settings), "", plan, nil)
	maps.DeleteFunc(members, func(_ string, value any) bool { return value == "" || equal(value, none) })
	members["name"] = shortName(plan)
	if pool := poolName.value(plan["pool"]); pool != nil {
		members["pool"] = pool
	}
	isWhole := plan["firewall"] == nil && members["boot_order"] == nil && (members["kernel"] == nil || members["append"] != nil)
	delete(members, "boot_order") // It may name devices that come later.
	for _, disk := range objects(plan["disk"]) {
		isWhole = isWhole && isRoot(disk) && len(differing(diskFields, "", disk, nil, "limit_iops", "limit_bandwidth")) == 0
	}
	for attribute, member := range map[string]string{"size": "disk_bytes", "bus": "disk_bus"} {
		if value := valueOf(diskFields, findDisk(plan["disk"], rootDisk), attribute); value != nil {
			members[member] = value
		}
	}
	isos := as[[]any](isoList.value(plan["isos"]))
	if gap := slices.Index(isos, any(emptyDrive)); gap >= 0 {
		isos, isWhole = isos[:gap], false
	}
	if len(isos) > 0 {
		if members["iso"] = isos[0]; len(isos) > 1 {
			members["extra_isos"] = isos[1:]
		}
		if members["image"] == nil && len(objects(plan["disk"])) == 0 && members["os"] != "windows" {
			members["disk_bytes"] = int64(isoDiskBytes)
		}
	}
	for _, nic := range objects(plan["nic"]) {
		if nic["bridge"] == nil {
			members["nics"] = append(as[[]any](members["nics"]), newNIC(nic))
		} else if members["bridge"] = nic["bridge"]; isSet(nic["model"]) {
			members["nic_model"] = valueOf(nicFields, nic, "model")
		}
	}
	members["start"] = isWhole && valueOf(runtime, plan, "state") == running
	if !isWhole {
		delete(members, "protect") // A half-made VM must be replaceable.
	}
	return members
}

// create makes the VM. After an error, it may exist if the remote has an id.
//
// Only the task says which VM is this one: a namesake may be someone else's, and a VM that a failed
// creation leaves in the state is destroyed by the next apply.
func (r *remote) create(ctx context.Context, plan object, password any) error {
	project := lower(as[string](plan["project"]))
	if len(peerTexts(plan)) > 0 {
		if err := r.resolveNewPeers(ctx, project, plan); err != nil {
			return err
		}
	}
	params := withMembers(api.VmCreateParams{}, addPassword(r.withPeerNames(createRequest(plan)), password))
	for run := 1; ; run++ {
		task, err := client.Run(ctx, r.client, api.OpVmCreate, params,
			client.InProject(project), client.OnNode(strings.TrimSpace(as[string](plan["initial_node"]))))
		if r.id = createdID(task); err == nil {
			r.noteWarning(task)
			return r.read(ctx)
		}
		if failure, _ := errors.AsType[*client.Error](err); client.IsInDoubt(err) {
			return r.withNextStep(failure, project, params.Name)
		} else if r.id != "" && !client.IsMissing(r.read(ctx), "vm") {
			return err // The task may have failed too late to be undone.
		}
		if r.id = ""; run == maxCreations || !client.HasCode(err, client.CodeCutOff) {
			return r.withImportHint(ctx, err, project, params.Name)
		}
	}
}

func createdID(task api.Task) string {
	if task.Resource != nil && task.Resource.ID != nil {
		return *task.Resource.ID
	}
	var result struct{ VM struct{ ID string } }
	_ = json.Unmarshal(task.Result, &result) // from a node of an earlier release, once the task is done
	return result.VM.ID
}

// withNextStep says what to do about a creation whose outcome is unknown.
func (r *remote) withNextStep(failure *client.Error, project, name string) error {
	failure.InDoubt = false // The remedy is more exact than the general advice.
	if r.id != "" {
		failure.Remedy = "apply again when the node is back; the state has the VM, and replaces it if it has been created"
		return failure
	}
	if project != "" {
		name = project + "_" + name
	}
	failure.Remedy = "the VM may have been created, but is not in the state. Apply again when the node is back. " +
		"If the VM exists then and is yours, import it: tofu import ADDRESS " + name
	return failure
}

// resolveNewPeers is resolvePeers for a VM whose project the node may have yet to choose.
func (r *remote) resolveNewPeers(ctx context.Context, project string, plan object) error {
	r.peerNames = map[string]string{}
	for _, text := range peerTexts(plan) {
		if idPattern.MatchString(text) {
			other, err := client.Call(ctx, r.client, api.OpVmRead, api.VmReadParams{VM: text}, client.InProject(project))
			if err != nil {
				return err
			}
			r.peerNames[text] = spelling.ProjectOf(other.Name) + "_" + spelling.Short(other.Name)
		}
	}
	return nil
}

func (r *remote) withImportHint(ctx context.Context, err error, project, name string) error {
	failure, isFailure := errors.AsType[*client.Error](err)
	if isFailure && (failure.Status == http.StatusConflict || failure.Code == "vm.conflict") {
		if other, missing := r.find(ctx, project, name, client.Patience(0)); missing == nil && other != nil {
			failure.Remedy = "choose another name, or import that VM: tofu import ADDRESS " + other.ID
		}
	}
	return err
}

// find returns the VM that has exactly this name or id, or nil.
func (r *remote) find(ctx context.Context, project, reference string, options ...client.Option) (*api.Vm, error) {
	vm, err := client.Call(ctx, r.client, api.OpVmRead, api.VmReadParams{VM: reference}, append(options, client.InProject(project))...)
	isMeant := strings.EqualFold(vm.ID, reference) || strings.EqualFold(spelling.Short(vm.Name), spelling.Short(reference))
	if project != "" && !strings.Contains(reference, "_") && !idPattern.MatchString(reference) {
		isMeant = isMeant && spelling.ProjectOf(vm.Name) == project
	}
	if client.IsMissing(err, "vm") || (err == nil && !isMeant) {
		return nil, nil
	}
	return &vm, err
}
