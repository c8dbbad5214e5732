package vms

import (
	"context"
	"slices"
	"strings"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/spelling"
)

// The nodes bind after, near, away_from and firewall rules to VMs, and show their current names.
// A configuration keeps naming a VM that was renamed by hand, or names it by its id.

const (
	// saysNoPeer follows the peer in a refusal. test_refusals.py compares it with the node's words.
	saysNoPeer = " as a peer"
	// maxPeerPolls limits the wait for a peer, which may also exist without being in a guest network.
	maxPeerPolls = 15
)

// peerTexts returns the words with which a state or plan names other VMs.
func peerTexts(vm object) (texts []string) {
	for _, name := range relations {
		for _, text := range as[[]any](valueOf(settings, vm, name)) {
			texts = append(texts, lower(as[string](text)))
		}
	}
	for _, rule := range objects(valueOf(firewallFields, as[object](vm["firewall"]), "rules")) {
		if name := peerVM(rule); name != "" {
			texts = append(texts, name)
		}
	}
	slices.Sort(texts)
	return slices.Compact(texts)
}

// resolvePeers finds the VM for each text: the one that has that name, or else the one that had it.
// It asks for none whose id it knows and that is among the names that the node shows.
func (r *remote) resolvePeers(ctx context.Context, project string, vm object, shown []string) error {
	if r.memo.Peers == nil {
		r.memo.Peers = map[string]string{}
	}
	r.peerNames = map[string]string{}
	for _, text := range peerTexts(vm) {
		isShown := slices.ContainsFunc(shown, func(name string) bool { return strings.EqualFold(name, spelling.Full(project, text)) })
		if isShown && r.memo.Peers[text] != "" {
			continue
		}
		for _, reference := range []string{text, r.memo.Peers[text]} {
			if reference == "" {
				continue
			}
			other, err := client.Call(ctx, r.client, api.OpVmRead, api.VmReadParams{VM: reference}, client.InProject(project))
			if err != nil && !isShown && !client.IsMissing(err, "vm") {
				return err
			}
			// A name may also have been taken for the beginning of an id, or for a VM of the project default.
			isMeant := other.ID == reference || vmName.same(project, reference, spelling.Relative(project, other.Name))
			if err == nil && isMeant {
				r.memo.Peers[text], r.peerNames[text] = other.ID, spelling.Relative(project, other.Name)
				break
			}
		}
	}
	return nil
}

// peerText returns the first of the texts that means the VM with that full name, or else its name.
func (r *remote) peerText(project, full string, texts []any) string {
	name := spelling.Relative(project, full)
	for _, text := range texts {
		if strings.EqualFold(r.peerName(as[string](text)), name) {
			return as[string](text)
		}
	}
	return name
}

func (r *remote) peerName(text string) string {
	if name, found := r.peerNames[lower(text)]; found {
		return name
	}
	return text
}

// withPeerNames gives the members of a request the names that the VMs have now.
func (r *remote) withPeerNames(members object) object {
	for _, name := range relations {
		for i, text := range as[[]any](members[name]) {
			as[[]any](members[name])[i] = r.peerName(as[string](text))
		}
	}
	for _, rule := range objects(members["rules"]) {
		// An id stays: to a node whose records are behind, its name still means the VM that it replaces.
		if name := peerVM(rule); name != "" && !idPattern.MatchString(name) {
			rule["peer"] = "vm:" + r.peerName(name)
		}
	}
	return members
}

// isBehind says whether the node has refused a rule's peer that exists. It looks for one in its copy
// of the cluster's records, which a VM that was just created on another node has yet to reach.
func (r *remote) isBehind(err error) bool {
	return client.IsMissing(err, "vm") && r.namesKnownPeer(err.Error())
}

func (r *remote) namesKnownPeer(refusal string) bool {
	for text, name := range r.peerNames {
		for _, sent := range []string{text, name} {
			if strings.Contains(lower(refusal), lower(sent)+saysNoPeer) {
				return true
			}
		}
	}
	return false
}

// namesNewID says whether the plan's rules name a VM by an id that the state's lack.
func namesNewID(plan, state object) bool {
	earlier := peerTexts(object{"firewall": state["firewall"]})
	return slices.ContainsFunc(peerTexts(object{"firewall": plan["firewall"]}), func(text string) bool {
		return idPattern.MatchString(text) && !slices.Contains(earlier, text)
	})
}

// forgetPeers drops the ids of the VMs that the state no longer names.
func (m *memo) forgetPeers(state object) {
	texts := peerTexts(state)
	for text := range m.Peers {
		if !slices.Contains(texts, text) {
			delete(m.Peers, text)
		}
	}
}
