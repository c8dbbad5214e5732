package vms

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
)

// elsewhere is the error for a VM that is missing here, but has not been deleted.
type elsewhere struct{ where, remedy string }

func (e *elsewhere) Error() string { return e.where }

// Unwrap gives diagnostics the remedy.
func (e *elsewhere) Unwrap() error { return &client.Error{Detail: e.where, Remedy: e.remedy} }

const orForget = ". If OpenTofu should no longer manage it, use `tofu state rm ADDRESS` and remove its block"

func atSite(site string) *elsewhere {
	return &elsewhere{"site " + site + " runs the VM", "to change or destroy it, first switch it back, with `novacron site switch` at that site" + orForget}
}

func inProject(project string) *elsewhere {
	where := fmt.Sprintf("the VM is in the project %s, which this token may not use", project)
	if project == "" {
		where = "the VM has been moved to a project that this token may not see"
	}
	return &elsewhere{where, "to change or destroy it, use a token of that project, or have the VM moved back" + orForget}
}

// whereabouts returns an *elsewhere if the state's VM is that, and otherwise the error of its read.
func (r *remote) whereabouts(ctx context.Context, state object, err error) error {
	if !client.IsMissing(err, "vm") {
		return err
	}
	if failure, _ := errors.AsType[*client.Error](err); failure.Elsewhere.Site != "" {
		return atSite(failure.Elsewhere.Site)
	} else if failure.Elsewhere.Kind != "" {
		return inProject(failure.Elsewhere.Project)
	}
	// A node tells no token of the VMs that it may not see, but does refuse it their project.
	project := lower(as[string](state["project"]))
	_, again := client.Call(ctx, r.client, api.OpVmRead, api.VmReadParams{VM: r.id}, client.InProject(project))
	if failure, _ := errors.AsType[*client.Error](again); failure != nil && failure.Status == http.StatusForbidden {
		return inProject(project)
	} else if client.IsUnavailable(again) {
		return again
	}
	return err
}

// locate reads the VM of a state, and says whether it exists. Only one that is deleted has no error.
func (r *remote) locate(ctx context.Context, state object) (bool, error) {
	r.id = as[string](state["id"])
	err := r.whereabouts(ctx, state, r.read(ctx))
	if client.IsMissing(err, "vm") {
		return false, nil
	}
	return err == nil, err
}

const namesakeRemedy = "choose another name. To run that VM here, switch or promote it, and then import it"

// checkNoCopy is for the apply, whose plan may not have known the name, or the other site's VM.
func (r *remote) checkNoCopy(ctx context.Context, plan object) error {
	_, err := client.Call(ctx, r.client, api.OpVmRead, api.VmReadParams{VM: shortName(plan)},
		client.InProject(lower(as[string](plan["project"]))), client.Patience(0))
	if failure, _ := errors.AsType[*client.Error](err); failure != nil && failure.Elsewhere.Site != "" {
		return &client.Error{
			Detail: fmt.Sprintf("site %s runs a VM of that name, which could then not be switched or promoted to this site", failure.Elsewhere.Site),
			Remedy: namesakeRemedy,
		}
	}
	return nil
}
