package vms

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/plans"
)

const (
	pollInterval = time.Second
	noAddress    = "a guest has no address of its own in the user network; give the VM a NIC in a guest network, or publish a port"
)

// pause says whether the context has outlasted the time between two polls.
func pause(ctx context.Context) bool {
	select {
	case <-time.After(pollInterval):
		return true
	case <-ctx.Done():
		return false
	}
}

func (r *remote) noteWarning(task api.Task) {
	var result struct{ Warning string }
	if json.Unmarshal(task.Result, &result) == nil && result.Warning != "" {
		r.warnings = append(r.warnings, result.Warning)
	}
}

func (r *remote) start(ctx context.Context) error {
	return runTask(ctx, r, api.OpVmStart, api.VmStartParams{VM: r.id})
}

func (r *remote) startDryRun() plans.Step {
	return plans.NewStep(api.OpVmStart, api.VmStartParams{VM: r.id}, r.scope())
}

func (r *remote) stopParams(vm object) api.VmStopParams {
	params := api.VmStopParams{VM: r.id}
	if seconds := valueOf(options, vm, "shutdown_timeout"); seconds != nil {
		params.Timeout = new(float64(as[int64](seconds)))
	}
	return params
}

func (r *remote) stopDryRun(vm object) plans.Step {
	return plans.NewStep(api.OpVmStop, r.stopParams(vm), client.InProject(r.project()))
}

// stop shuts the guest down. With force, it powers off one that takes too long.
func (r *remote) stop(ctx context.Context, vm object, force bool) error {
	err := runTask(ctx, r, api.OpVmStop, r.stopParams(vm))
	failure, _ := errors.AsType[*client.Error](err)
	if failure == nil || failure.Code != "vm.unresponsive" || failure.Task == "" {
		return err
	} else if !force {
		failure.Remedy = "raise shutdown_timeout, or set force_stop = true to power the VM off then"
		return failure
	}
	r.warnings = append(r.warnings, fmt.Sprintf("the guest did not shut down within %s, and was powered off", vm["shutdown_timeout"]))
	return runTask(ctx, r, api.OpVmStop, api.VmStopParams{VM: r.id, Force: new(true)})
}

// awaitAddress returns once a running VM has an address, if the plan asks for that.
func (r *remote) awaitAddress(ctx context.Context, plan object) error {
	if plan["wait_for_address"] != true {
		return nil
	}
	limit := time.Duration(min(as[int64](valueOf(options, plan, "address_timeout")), 1<<31)) * time.Second
	waiting, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for r.powerState() == running && len(r.view.Addresses) == 0 {
		if !slices.ContainsFunc(r.view.Nics, func(nic api.NicView) bool { return nic.Kind != userNetwork }) {
			return &client.Error{Detail: "cannot wait for an address: " + noAddress}
		}
		if !pause(waiting) {
			return &client.Error{
				Detail: fmt.Sprintf("the guest has reported no IP address, and address_timeout is %s", plan["address_timeout"]),
				Remedy: "check that the guest runs qemu-guest-agent and that the network has DHCP, or raise address_timeout and the timeouts",
			}
		}
		if err := r.read(ctx); err != nil {
			return err
		}
		if r.powerState() == stopped {
			return &client.Error{Detail: "the VM has stopped before it had an IP address", Remedy: "see `novacron vm console --log`"}
		}
	}
	return nil
}
