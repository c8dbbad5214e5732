package vms

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"novacron.internal/provider/internal/client"
)

// An apply must not overwrite what someone else has changed. But the nodes change a VM too, a little
// after one that it names was destroyed or replaced: they drop that one from after, and bind near and
// away_from to its successor. So another ETag is only a reason to compare.

// maxWrites limits how often one change is sent.
const maxWrites = 5

// sighting is a VM at one time: in a state's spellings, and with its references as in memo.Shown.
type sighting struct {
	vm    object
	shown map[string][]any
}

// readUnchanged returns all of the VM in the plan's spellings, and keeps the ETag for which that was
// checked. It fails if the apply would overwrite what was changed since the plan was made.
func (r *remote) readUnchanged(ctx context.Context, plan, state object) (object, error) {
	r.basis = state
	planned := sighting{state, r.memo.Shown}
	if err := r.read(ctx); err != nil {
		return nil, r.whereabouts(ctx, state, err)
	} else if err := r.checkReachable(); err != nil {
		return nil, err
	}
	now, err := r.observe(ctx, state)
	if err != nil {
		return nil, err
	}
	changed := changedSince(planned, sighting{r.memo.hideImplied(now, state), r.memo.Shown})
	actual, err := r.observe(ctx, plan)
	if err != nil {
		return nil, err
	}
	visible := r.memo.hideImplied(actual, plan)
	changed = slices.DeleteFunc(changed, func(name string) bool { return equal(visible[name], resolved(plan[name], visible[name])) })
	if len(changed) > 0 {
		return nil, &client.Error{
			Code: client.CodeStale, Remedy: "make a new plan, which shows the change",
			Detail: fmt.Sprintf("the VM has been changed since the plan was made, in %s; this apply has changed nothing of it", strings.Join(changed, ", ")),
		}
	}
	if firewall := as[object](actual["firewall"]); firewall != nil && namesNewID(plan, state) {
		firewall["rules"] = nil // A rule may still show the name that a replaced VM shares with the new one.
	}
	return actual, nil
}

// ifUnchanged makes a change, unless someone else has changed the VM since it was read last.
func (r *remote) ifUnchanged(ctx context.Context, write func(condition client.Option) error) error {
	if r.etag == "" {
		return write(client.IfMatch(""))
	}
	// After a refusal it would be too late to learn what the rules were.
	if _, err := r.readFirewall(ctx, r.basis); err != nil {
		return err
	}
	earlier := *r
	for writes := 1; ; writes++ {
		err := write(client.IfMatch(r.etag))
		refusal, _ := errors.AsType[*client.Error](err)
		if refusal == nil || refusal.Code != client.CodeStale {
			return err
		}
		changed, err := r.readChanges(ctx, earlier)
		switch {
		case err != nil:
			return err
		case len(changed) > 0:
			refusal.Detail = "the VM has been changed during this apply, in " + strings.Join(changed, ", ")
			refusal.Remedy = "make a new plan, which shows the change"
			return refusal
		case writes == maxWrites || r.etag == "":
			refusal.Remedy = "apply again"
			return refusal
		}
	}
}

// readChanges reads the VM again, and returns the attributes that someone has changed.
func (r *remote) readChanges(ctx context.Context, earlier remote) ([]string, error) {
	if err := r.read(ctx); err != nil {
		return nil, err
	} else if err := r.checkReachable(); err != nil {
		return nil, err
	}
	before, err := sight(ctx, earlier)
	if err != nil {
		return nil, err
	}
	now, err := sight(ctx, *r)
	if err != nil {
		return nil, err
	}
	return changedSince(before, now), nil
}

// sight works on copies, since the memo must go on describing the state.
func sight(ctx context.Context, r remote) (sighting, error) {
	r.memo = new(*r.memo)
	vm, err := r.observe(ctx, r.basis)
	return sighting{vm, r.memo.Shown}, err
}

// changedSince returns the attributes that differ by more than what has become of other VMs.
func changedSince(before, now sighting) (changed []string) {
	names := []string{"disk", "nic", "firewall"}
	for _, f := range stored {
		names = append(names, f.name)
	}
	for _, name := range names {
		isSame := equal(before.vm[name], now.vm[name]) ||
			(slices.Contains(relations, name) && hasSamePeers(name, before, now)) ||
			(name == "firewall" && hasSameFirewall(before, now))
		if !isSame {
			changed = append(changed, name)
		}
	}
	return changed
}

func hasSamePeers(relation string, before, now sighting) bool {
	earlier, texts := as[[]any](before.vm[relation]), as[[]any](now.vm[relation])
	for _, text := range texts {
		// A VM for which the state has no text appears by its name.
		isKept := slices.ContainsFunc(slices.Concat(earlier, before.shown[relation]), func(other any) bool {
			return vmName.same(as[string](now.vm["project"]), text, other)
		})
		if !isKept {
			return false
		}
	}
	return relation == "after" || len(texts) == len(earlier)
}

func hasSameFirewall(before, now sighting) bool {
	a, b := as[object](before.vm["firewall"]), as[object](now.vm["firewall"])
	earlier, rules := as[[]any](a["rules"]), as[[]any](b["rules"])
	if a["inbound"] != b["inbound"] || a["outbound"] != b["outbound"] || len(earlier) != len(rules) {
		return false
	}
	shownBefore, shownNow := before.shown["rules"], now.shown["rules"]
	for i, rule := range rules {
		isSame := rule == earlier[i] || firewallRule.same("", earlier[i], rule) ||
			(i < min(len(shownBefore), len(shownNow)) && isSameShownRule(as[string](shownBefore[i]), as[string](shownNow[i])))
		if !isSame {
			return false
		}
	}
	return true
}

// isSameShownRule ignores what the node notes about a peer. One that is gone may show a former name.
func isSameShownRule(before, now string) bool {
	words := 4 // as in: allow tcp:22 from web
	if strings.HasSuffix(now, goneSuffix) {
		words--
	}
	a, b := strings.Fields(before), strings.Fields(now)
	return slices.Equal(a[:min(words, len(a))], b[:min(words, len(b))])
}
