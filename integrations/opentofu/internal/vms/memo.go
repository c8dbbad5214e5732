package vms

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/hashicorp/terraform-plugin-framework/diag"
)

const memoKey = "vm"

// memo is the resource's private state: what a plan must know beside the attributes.
type memo struct {
	// Peers are the ids of the VMs that this one names, by the text that names them.
	Peers map[string]string `json:"peers,omitempty"`
	// Shown has after, near, away_from and the rules as the node has shown them. An id in the state
	// no longer leads to such a name once its VM is destroyed.
	Shown map[string][]any `json:"shown,omitempty"`
	// Root is the root disk, which the state lists only if the configuration does.
	RootSize string   `json:"root_size,omitempty"`
	RootBus  string   `json:"root_bus,omitempty"`
	Drives   []string `json:"drives,omitempty"`
	// ImpliedNetwork is that of the NIC that the VM has without a block.
	ImpliedNetwork string `json:"implied_network,omitempty"`
	ImpliedNIC     object `json:"implied_nic,omitempty"`
	// Adopted are the attributes whose value an import, an image or an administrator has brought, and
	// that the configuration has not set since. It cannot take them back by omitting them.
	Adopted []string `json:"adopted,omitempty"`
	// Shared has the names that a short one has meant, which may be another project's: those of
	// the images by their attributes, and those of the networks by the NICs' MAC addresses.
	Shared map[string]string `json:"shared,omitempty"`
	// Hashes has an entry for each image that was imported by its name: its SHA-256, if known.
	Hashes map[string]string `json:"hashes,omitempty"`
	// ISOs and Rules are those of the state, with the names that their short ones have meant.
	ISOs  []any `json:"isos,omitempty"`
	Rules []any `json:"rules,omitempty"`
	// Applied is the fingerprint of the configuration that was applied last.
	Applied string `json:"applied,omitempty"`
}

type privateState interface {
	GetKey(context.Context, string) ([]byte, diag.Diagnostics)
	SetKey(context.Context, string, []byte) diag.Diagnostics
}

func loadMemo(ctx context.Context, private privateState) *memo {
	loaded := &memo{}
	text, _ := private.GetKey(ctx, memoKey)
	_ = json.Unmarshal(text, loaded) // There is none before the first read.
	return loaded
}

func (m *memo) save(ctx context.Context, private privateState) diag.Diagnostics {
	text, _ := json.Marshal(m)
	return private.SetKey(ctx, memoKey, text)
}

func fingerprint(config object) string {
	text, _ := json.Marshal(config) // It has only plain values.
	return fmt.Sprintf("%x", sha256.Sum256(text))
}

// mayBe says whether an imported VM may have been made from that image, for all that can be read.
func (m *memo) mayBe(attribute string, reference any) bool {
	hash, isImported := m.Hashes[attribute]
	text := as[string](reference)
	return isImported && namesContent(text) && (hash == "" || idPattern.MatchString(text))
}

// adopt notes those of the attributes that the guest or a safeguard may depend on.
func (m *memo) adopt(vm object, names ...string) {
	for _, name := range names {
		if f := fieldOf(settings, name); !equal(vm[name], f.kind.write(f.standard)) && !slices.Contains(m.Adopted, name) {
			m.Adopted = append(m.Adopted, name)
		}
	}
}

// allNICs returns the state's NICs, or the one without a block.
func (m *memo) allNICs(state object) []object {
	if nics := objects(state["nic"]); len(nics) > 0 || m.ImpliedNIC == nil {
		return nics
	}
	return []object{m.ImpliedNIC}
}

// exactNICs returns the state's NICs with the names of the networks that they are really in.
func (m *memo) exactNICs(state object) (nics []object) {
	for _, nic := range m.allNICs(state) {
		exact := maps.Clone(nic)
		if name, found := m.Shared[as[string](macAddress.value(nic["mac"]))]; found {
			exact["network"] = name
		}
		exact["written"] = nic["network"]
		nics = append(nics, exact)
	}
	return nics
}

// withRoot returns the state with the root disk among its disks.
func (m *memo) withRoot(state object) object {
	if m.RootSize == "" || findDisk(state["disk"], rootDisk) != nil {
		return state
	}
	whole := maps.Clone(state)
	whole["disk"] = slices.Concat([]any{object{"name": rootDisk, "size": m.RootSize, "bus": m.RootBus}}, as[[]any](state["disk"]))
	return whole
}
