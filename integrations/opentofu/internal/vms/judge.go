package vms

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/frame"
	"novacron.internal/provider/internal/infrastructure"
	"novacron.internal/provider/internal/plans"
	"novacron.internal/provider/internal/spelling"
)

// The kinds under which a run notes its VMs, so that a creation can tell whose name it takes.
const (
	readName    = "vm name"
	readID      = "vm"
	plannedID   = "planned vm"
	destroyedID = "destroyed vm"
)

func noteManaged(run *plans.Run, vm object) {
	run.NoteManaged(readName, shortName(vm))
	run.NoteManaged(readID, as[string](vm["id"]))
}

// judge reports what the node and the safeguards say about the change of one VM.
type judge struct {
	// client is nil while the provider's configuration is unknown.
	client         *client.Client
	run            *plans.Run
	keepsDataDisks bool
	config         object
	found          *diag.Diagnostics
}

func newJudge(session *frame.Session, found *diag.Diagnostics, config object) *judge {
	return &judge{session.ClientIfKnown(), session.Plans(), session.KeepsDataDisks.Load(), config, found}
}

// locate returns the state's VM. Its view is empty if it could not be read, and the error says why.
func (j *judge) locate(ctx context.Context, state object, memo memo) (*remote, error) {
	memo.Peers = maps.Clone(memo.Peers)
	r := &remote{client: j.client, memo: &memo, id: as[string](state["id"])}
	if j.run.IsSilent() {
		return r, nil
	}
	exists, err := r.locate(ctx, state)
	if exists {
		err = r.checkReachable()
	}
	return r, err
}

// isElsewhere refuses the action for a VM that is elsewhere.
func isElsewhere(found *diag.Diagnostics, err error, action string) bool {
	_, isAway := errors.AsType[*elsewhere](err)
	return isAway && frame.Failed(found, err, "Cannot %s", action)
}

// ask is the run's, unless an error has kept the steps from being known.
func (j *judge) ask(ctx context.Context, steps []plans.Step, err error) plans.Verdict {
	if err != nil {
		return plans.Verdict{Unknown: []string{err.Error()}}
	}
	return j.run.Ask(ctx, steps...)
}

// isClaimed refuses to plan for a VM that another resource's creation has taken for its tainted self.
func (j *judge) isClaimed(state object) bool {
	id := as[string](state["id"])
	if j.run.NoteManaged(plannedID, id); j.run.IsReplaced(readID, id) {
		j.found.AddError("Cannot create VM "+shortName(state), "Another resource has a VM of that name, which may still exist when the apply creates this one."+
			"\n\nWhat to do: "+movedRemedy+". Otherwise choose another name, or free this one in an apply of its own.")
		return true
	}
	return false
}

const movedRemedy = "if the resource only has a new address, add a `moved` block, which keeps the VM"

func (j *judge) destruction(ctx context.Context, state object) {
	j.run.NoteDeletion()
	j.run.NoteManaged(destroyedID, as[string](state["id"]))
	r, err := j.locate(ctx, state, memo{})
	t := takingAll("destroy", state, r.view, state["discard_disks"])
	if t.mayBeTainted = true; j.isClaimed(state) || isElsewhere(j.found, err, t.action()) || !j.allows(t) {
		return
	}
	var steps []plans.Step
	if r.view.ID != "" {
		steps = append(steps, r.deletionDryRun())
	}
	j.report(j.found, j.ask(ctx, steps, err), t)
}

func (r *remote) deletionDryRun() plans.Step {
	// The apply stops the guest first.
	return plans.NewStep(api.OpVmDelete, api.VmDeleteParams{VM: r.id, Trash: new(true), Force: new(true)}, r.scope())
}

func (j *judge) update(ctx context.Context, plan, state object, memo *memo) {
	if j.isClaimed(state) {
		return
	}
	rebuild := rebuildRequest(plan, j.config, changedOrigins(plan, state, memo))
	t := takingSome(plan, state, rebuild != nil)
	if !j.allows(t) {
		return
	}
	var found diag.Diagnostics
	checkChange(&found, plan, state, memo)
	checkNamesakes(ctx, &found, j.client, j.config, state)
	if !found.HasError() && (!equal(plan, state) || (plan["allow_restart"] == true && state["restart_needed"] == true)) {
		j.askForUpdate(ctx, &found, plan, state, rebuild, memo, t)
	}
	if !found.HasError() {
		j.checkExpected(plan, state)
	}
	for _, one := range found {
		// `tofu destroy` makes this plan first, and a change by hand must not stop it.
		if j.run.MayDestroy() && memo.Applied == fingerprint(j.config) && !t.isProtected {
			one = diag.NewWarningDiagnostic(one.Summary(), one.Detail())
		}
		j.found.Append(one)
	}
}

func (j *judge) askForUpdate(ctx context.Context, found *diag.Diagnostics, plan, state, rebuild object, memo *memo, t taking) {
	r, err := j.locate(ctx, state, *memo)
	if isElsewhere(found, err, t.action()) {
		return
	}
	var c *change
	var steps []plans.Step
	if err == nil && r.view.ID != "" {
		var actual object
		if actual, err = r.observe(ctx, plan); err == nil {
			c, err = r.update(ctx, withSmallDisks(plan, j.config, state), state, actual, rebuild)
		}
		if failure, _ := errors.AsType[*client.Error](err); failure != nil && failure.Code == codeMustStop {
			frame.Failed(found, err, "Cannot %s", t.action())
			return
		} else if err == nil {
			steps = c.dryRuns()
			j.noteLeaving(c, state, rebuild)
		}
	}
	verdict := j.ask(ctx, steps, err)
	if c != nil {
		if restart := c.restartAfter(verdict); restart != nil {
			verdict = joined(verdict, j.run.Ask(ctx, restart...))
		}
		if !verdict.IsAnswered() && !allowsSizes(c, found) {
			return
		}
	}
	verdict = settled(verdict, r)
	if open := openForUpdate(j.config, plan, state, verdict.Refusal); len(open) > 0 {
		verdict = doubted(verdict, open)
	}
	if plan["state"] == stopped { // The plan shows that.
		verdict.Effects = slices.DeleteFunc(verdict.Effects, func(effect api.PlanEffect) bool { return effect.Outcome == "stops" })
	}
	if !j.run.IsSilent() || j.client == nil {
		verdict.Effects = append(verdict.Effects, unjudgedLosses(verdict, plan, state, memo)...)
	}
	j.report(found, verdict, t)
}

// restartAfter returns the restart that the apply would add to the steps of that verdict, or nil.
func (c *change) restartAfter(verdict plans.Verdict) []plans.Step {
	isNeeded := valueOr(c.view.RestartNeeded, false) || slices.ContainsFunc(verdict.Effects, func(effect api.PlanEffect) bool {
		return effect.Outcome == "needs_restart" && effect.VMID == c.id
	})
	if c.mustStop || !c.mayRestart() || !isNeeded || verdict.Refusal != nil {
		return nil
	}
	return []plans.Step{plans.NewStep(api.OpVmStop, c.stopParams(c.plan), c.scope()), c.startDryRun()}
}

// plannedReplacement is for the first of the two plans that OpenTofu makes of a changed origin.
func (j *judge) plannedReplacement(ctx context.Context, state object) succession {
	plan := planVM(j.config, nil, &memo{})
	if j.imageMayGiveHardware(ctx, plan) {
		leaveToImage(plan, j.config)
	}
	if checkNew(j.found, plan, j.config); j.found.HasError() || j.isClaimed(state) {
		return succession{}
	}
	r, err := j.locate(ctx, state, memo{})
	return j.replacement(ctx, plan, r, err, takingAll("replace", state, r.view, j.config["discard_disks"]))
}

// creation is for a plan without a state. That is also the second plan of every replacement, the only
// one to know of -replace, and the only one of a tainted VM.
func (j *judge) creation(ctx context.Context, plan object, earlier succession) succession {
	j.checkNotGoing(plan)
	next := succession{Judged: fingerprint(j.config), Discarded: knownItems(j.config["discard_disks"])}
	switch {
	case earlier.Judged == next.Judged:
		return earlier
	case j.run.IsSilent():
		return next
	case earlier.Judged != "":
		return j.replacementAgain(ctx, plan, earlier, next)
	}
	old, isTainted := &remote{client: j.client, memo: &memo{}}, false
	var err error
	if earlier.ID != "" {
		old, err = j.locate(ctx, object{"id": earlier.ID}, memo{})
	} else if other := j.managedNamesake(ctx, plan); other != nil && j.run.IsForeign(ctx, plannedID, other.ID) {
		j.run.Replaces(readID, other.ID)
		old.id, old.view, isTainted = other.ID, *other, true
		err = old.checkReachable()
	}
	if old.view.ID != "" || err != nil {
		t := takingAll("replace", object{"name": cmp.Or(spelling.Short(old.view.Name), shortName(plan))}, old.view, j.config["discard_disks"])
		t.mayBeTainted = isTainted
		return j.replacement(ctx, plan, old, err, t)
	}
	steps, err := j.creationDryRuns(ctx, plan, nil)
	if client.IsMissing(err, "vm") && frame.Failed(j.found, err, "Cannot create VM %s", plan["name"]) {
		return next
	}
	verdict := j.ask(ctx, steps, err)
	if other := j.managedNamesake(ctx, plan); other != nil && j.run.Manages(destroyedID, other.ID) {
		j.found.AddWarning("VM "+other.Name+" is destroyed and created anew",
			"It takes the name of another resource's VM, but none of its data.\n\nWhat to do: "+movedRemedy+".")
	}
	if open := openValues(j.config, true); len(open) > 0 && verdict.Refusal != nil {
		verdict = doubted(verdict, open)
		j.run.Skips(shortName(plan))
	} else if !verdict.IsAnswered() {
		j.run.Skips(shortName(plan))
		if steps == nil && err == nil {
			verdict.Unknown = append(verdict.Unknown, "only the apply knows its name or its project")
		}
	} else if verdict.Refusal != nil && verdict.Refusal.Code == "vm.conflict" {
		if other, _ := old.find(ctx, lower(as[string](plan["project"])), shortName(plan)); other != nil {
			verdict.Refusal.Remedy = "choose another name, or import that VM: tofu import ADDRESS " + other.ID +
				". If it is this resource's tainted VM, plan without -refresh=false"
		}
	}
	j.report(j.found, verdict, taking{verb: "create", name: shortName(plan), project: as[string](plan["project"])})
	return next
}

// managedNamesake returns the VM that has the new one's name, if this run has read it from the state.
func (j *judge) managedNamesake(ctx context.Context, plan object) *api.Vm {
	if !j.run.Manages(readName, shortName(plan)) {
		return nil
	}
	other, err := (&remote{client: j.client}).find(ctx, lower(as[string](plan["project"])), shortName(plan))
	if err != nil || other == nil || !j.run.Manages(readID, other.ID) {
		return nil
	}
	return other
}

// replacement judges the deletion of the old VM, whose read has ended with err, together with the creation.
func (j *judge) replacement(ctx context.Context, plan object, old *remote, err error, t taking) succession {
	next := succession{ID: old.id, Judged: fingerprint(j.config), Discarded: knownItems(j.config["discard_disks"])}
	if isElsewhere(j.found, err, t.action()) || !j.allows(t) {
		return next
	}
	var steps []plans.Step
	isWhole := false
	if err == nil && old.view.ID != "" {
		steps, err = j.creationDryRuns(ctx, plan, old)
		if isWhole = steps != nil; client.IsMissing(err, "vm") && frame.Failed(j.found, err, "Cannot %s", t.action()) {
			return next
		} else if !isWhole {
			steps = []plans.Step{old.deletionDryRun()}
		}
	}
	verdict := j.ask(ctx, steps, err)
	// OpenTofu destroys the VM before it knows these, so a doubt must stop the plan too.
	if open := strings.Join(unknownValues(j.config), ", "); open != "" {
		const remedy = "first apply what these depend on, with -target, or set rebuild = true"
		if verdict.Refusal != nil && len(openValues(j.config, true)) > 0 {
			verdict.Refusal.Remedy = "this was checked without " + open + ", which only the apply knows; " + remedy
		}
		verdict.Unknown = append(verdict.Unknown, "the VM is destroyed before the apply knows "+open+". To have them checked, "+remedy)
	}
	next.Imports = j.importsFor(ctx, plan, &verdict)
	if j.report(j.found, verdict, t); isWhole && verdict.IsAnswered() && verdict.Refusal == nil {
		next.Steps, _ = j.aloneValid(ctx, steps)
	}
	return next
}

// replacementAgain is for a second plan with another configuration: ignore_changes holds only for the first.
func (j *judge) replacementAgain(ctx context.Context, plan object, earlier, next succession) succession {
	next.ID, next.Imports = earlier.ID, earlier.Imports
	old, err := j.locate(ctx, object{"id": earlier.ID}, memo{})
	if err != nil || old.view.ID == "" {
		return next
	}
	steps, _ := j.creationDryRuns(ctx, plan, old)
	var verdict plans.Verdict
	// The run's sequence already has the replacement.
	if next.Steps, verdict = j.aloneValid(ctx, steps); earlier.Steps != nil {
		verdict.Refuse(j.found, "replace VM "+spelling.Short(old.view.Name))
	}
	return next
}

// aloneValid returns the steps if the node accepts them without the run's other changes, which the
// apply makes only after the deletion.
func (j *judge) aloneValid(ctx context.Context, steps []plans.Step) (described []api.Step, verdict plans.Verdict) {
	if verdict = j.run.AskNow(ctx, steps...); !verdict.IsAnswered() || verdict.Refusal != nil {
		return nil, verdict
	}
	for _, step := range steps {
		one, _ := step(j.client) // It has just been sent.
		described = append(described, one)
	}
	return described, verdict
}

// report also names the disks and NICs that the node has not, and refuses a name that another site's VM needs.
func (j *judge) report(found *diag.Diagnostics, verdict plans.Verdict, t taking) {
	if j.client != nil && j.run.IsSilent() {
		return // The apply has begun, and its plan has said all.
	}
	for _, effect := range verdict.Effects {
		if effect.Kind == "namesake" && verdict.Refusal == nil {
			found.AddError("Cannot "+t.action(), effect.Text+".\n\nWhat to do: "+namesakeRemedy+".")
			return
		}
	}
	verdict.Effects = lasting(verdict.Effects)
	for _, name := range t.disks {
		if !slices.ContainsFunc(verdict.Effects, func(effect api.PlanEffect) bool {
			return effect.Kind == "disk" && strings.EqualFold(effect.Subject, name)
		}) {
			verdict.Effects = append(verdict.Effects, api.PlanEffect{Text: t.name + " loses disk " + name})
		}
	}
	for _, nic := range t.nics {
		verdict.Effects = append(verdict.Effects, api.PlanEffect{Text: losesNIC(t.name, valueOr(nic.Name, ""), nic.MAC)})
	}
	verdict.Report(found, t.action())
}

// importsFor returns the images of this plan that the new VM may need. They come before the old VM goes.
func (j *judge) importsFor(ctx context.Context, plan object, verdict *plans.Verdict) []infrastructure.Import {
	origins := []any{j.config["image"], j.config["kernel"], j.config["initrd"], j.config["isos"]}
	names := append(isoNames(plan), as[string](plan["image"]), as[string](plan["kernel"]), as[string](plan["initrd"]))
	return infrastructure.PlannedImports(ctx, j.run, verdict, func(image string) bool {
		return !isKnown(origins) || slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(spelling.Short(name), spelling.Short(image)) })
	})
}
