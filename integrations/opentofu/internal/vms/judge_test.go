package vms

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-framework/diag"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/plans"
)

const (
	dbID  = "00000000-0000-4000-8000-0000000000db"
	dbMAC = "52:54:00:00:00:db"
)

// planningNode has the stopped VM db with the disk data and an implied NIC, and makes no changes.
type planningNode struct {
	vm object
	// missing is the member elsewhere of a 404, if db is not here.
	missing object
	isOld   bool
	// planOf returns the members of a step's plan.
	planOf func(api.Step) object
	steps  []string
}

func (n *planningNode) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	status, body := http.StatusOK, n.vm
	switch path := request.URL.Path; {
	case strings.HasSuffix(path, "/plans") && n.isOld:
		status, body = http.StatusNotFound, object{"code": "api.not_found", "detail": "no route"}
	case strings.HasSuffix(path, "/plans"):
		var asked struct{ Steps []api.Step }
		_ = json.NewDecoder(request.Body).Decode(&asked)
		var all []any
		for _, step := range asked.Steps {
			path, _, _ := strings.Cut(strings.ReplaceAll(step.Path, dbID, "db"), "?")
			n.steps, all = append(n.steps, step.Method+" "+path), append(all, n.planOf(step))
		}
		body = object{"sequence": "s", "plans": all}
	case request.Method != http.MethodGet:
		panic("a plan has sent " + request.Method + " " + path)
	case strings.HasSuffix(path, "/firewall"):
		body = object{"inbound": "allow", "outbound": "allow"}
	case n.missing != nil:
		status, body = http.StatusNotFound, object{"code": "vm.not_found", "detail": "none", "missing": "vm", "elsewhere": n.missing}
	}
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body)
}

var db = with(web, object{"name": "db", "state": stopped, "disk": []any{object{"name": "data", "size": "1M"}}})

// bench is db after a refresh.
type bench struct {
	*planningNode
	client *client.Client
	state  object
	memo   *memo
	keeps  bool
}

func newBench(t *testing.T) *bench {
	disk := func(name string) object {
		return object{"name": name, "kind": "disk", "size_bytes": mib, "pool": "local"}
	}
	n := &planningNode{planOf: func(api.Step) object { return object{} }, vm: object{
		"id": dbID, "name": "db", "state": stopped, "cpus": 1, "memory_bytes": 1 << 30, "restart": "on-failure", "autostart": "last", "ready": "started",
		"disks": []any{disk("root"), disk("data")}, "networks": []any{"back"}, "addresses": []any{"10.0.0.2"},
		"nics": []any{object{"name": "net0", "kind": "private", "network": "back", "mac": dbMAC, "addresses": []any{"10.0.0.2"}}},
	}}
	server := httptest.NewServer(n)
	t.Cleanup(server.Close)
	address, _ := url.Parse(server.URL)
	b := &bench{planningNode: n, client: client.New(client.Config{Endpoints: []*url.URL{address}}), memo: &memo{}}
	r, planned := &remote{client: b.client, memo: b.memo, id: dbID}, created(db)
	err := r.read(t.Context())
	whole, failure := r.observe(t.Context(), planned)
	if err = errors.Join(err, failure); err != nil {
		t.Fatal(err)
	}
	b.state = b.memo.hideImplied(whole, planned)
	return b
}

// said returns the diagnostics of one call of a judge.
func (b *bench) said(config object, call func(*judge)) (text string) {
	var found diag.Diagnostics
	call(&judge{b.client, plans.NewRun(b.client), b.keeps, config, &found})
	for _, one := range found {
		text += fmt.Sprintf("%s: %s: %s\n", one.Severity(), one.Summary(), one.Detail())
	}
	return text
}

func (b *bench) update(t *testing.T, changes object) string {
	config := with(db, changes)
	return b.said(config, func(j *judge) { j.update(t.Context(), planVM(config, b.state, b.memo), b.state, b.memo) })
}

func (b *bench) replace(t *testing.T, changes object) string {
	return b.said(with(db, changes), func(j *judge) { j.plannedReplacement(t.Context(), b.state) })
}

func expect(t *testing.T, said string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if absent, isAbsent := strings.CutPrefix(text, "!"); strings.Contains(said, absent) == isAbsent {
			t.Errorf("expected %q in: %s", text, said)
		}
	}
}

func refusingAll(api.Step) object {
	return object{"refusal": object{"code": "vm.invalid", "what": "it is wrong"}}
}

func TestNothingGoesBeforeWhatReplacesIt(t *testing.T) {
	const addNIC, removeNIC = "POST /vms/db/nics", "DELETE /vms/db/nics/" + dbMAC
	front := []any{object{"network": "front"}}
	for name, c := range map[string]struct {
		changes object
		steps   []string
	}{
		"a NIC":         {object{"nic": front}, []string{addNIC, removeNIC}},
		"its MAC moves": {object{"nic": []any{object{"network": "front", "mac": dbMAC}}}, []string{removeNIC, addNIC}},
		"it boots":      {object{"nic": front, "boot_order": []any{"net0"}}, []string{removeNIC, addNIC, "PATCH /vms/db"}},
		"a disk, and then protection": {
			object{"disk": []any{object{"name": "new", "size": "1M"}}, "protect": true},
			[]string{"POST /vms/db/disks", "DELETE /vms/db/disks/data", "PATCH /vms/db"},
		},
		"a rebuild": {
			object{"user_data": "#!/bin/sh", "rebuild": true, "cpus": int64(2), "state": running},
			[]string{"PATCH /vms/db", "POST /vms/db/rebuild", "POST /vms/db/start"},
		},
		"no change": {object{}, nil},
	} {
		b := newBench(t)
		if said := b.update(t, c.changes); !slices.Equal(b.steps, c.steps) {
			t.Errorf("%s: %v, with %s", name, b.steps, said)
		}
	}
}

func TestAReplacementIsAskedWithWhatCompletesTheNewVM(t *testing.T) {
	b := newBench(t)
	expect(t, b.replace(t, object{"image": "other", "state": running}), "Warning: What it takes to replace VM db", "disk root", "disk data", "NIC net0", "!Error")
	if steps := []string{"POST /vms/db/replacement", "POST /vms/db/disks", "POST /vms/db/start"}; !slices.Equal(b.steps[:3], steps) {
		t.Error(b.steps)
	}
}

func TestUnknownValuesLeaveOnlyAnUpdateToTheApply(t *testing.T) {
	b := newBench(t)
	expect(t, b.update(t, object{"disk": unknown, "nic": unknown}), "loses disk data, unless", "loses NIC net0", "!Error")
	expect(t, b.replace(t, object{"user_data": unknown}), "destroyed before the apply knows user_data", "!Error")
	b.planOf = refusingAll
	expect(t, b.update(t, object{"cpus": int64(9), "max_cpus": unknown}), "only the apply knows max_cpus", "!Error")
	expect(t, b.update(t, object{"cpus": int64(9), "description": unknown}), "Error: Cannot change VM db")
	expect(t, b.update(t, object{"cpus": int64(9), "after": []any{unknown}, "firewall": object{"rules": []any{unknown}}}), "Error: Cannot change VM db")
	expect(t, b.replace(t, object{"image": "other", "nic": unknown}), "Error: Cannot replace VM db", "-target")
}

func TestAnOlderNodeLeavesTheSafeguardsAndTheNames(t *testing.T) {
	b := newBench(t)
	b.isOld = true
	expect(t, b.update(t, object{"disk": none, "nic": []any{object{"network": "front"}}}), "older release", "loses disk data", "loses NIC net0", "!Error")
	b.vm["disks"] = []any{object{"name": "data", "kind": "disk", "size_bytes": 2 * mib, "pool": "local"}}
	expect(t, b.update(t, object{"cpus": int64(2)}), "Error", "cannot shrink")
	b.keeps = true
	expect(t, b.update(t, object{"disk": none}), "Error", `discard_disks = ["data"]`)
	expect(t, b.update(t, object{"disk": none, "discard_disks": []any{"Data"}}), "loses disk data", "!Error")
}

func TestOnlyAChangedConfigurationFailsThePlanBeforeADestroy(t *testing.T) {
	b := newBench(t)
	b.planOf, b.memo.Applied, b.state["cpus"], b.vm["cpus"] = refusingAll, fingerprint(db), int64(2), 2
	expect(t, b.update(t, object{}), "Warning: Cannot change VM db", "!Error")
	expect(t, b.update(t, object{"cpus": int64(3)}), "Error: Cannot change VM db")
}

func TestOneApplyDoesNotEndProtectionAndTakeADisk(t *testing.T) {
	b := newBench(t)
	b.state["protect"], b.vm["protect"] = true, true
	expect(t, b.update(t, object{"protect": false, "disk": none}), "Error", "disk data, but the VM is protected")
	expect(t, b.update(t, object{"protect": false, "image": "other", "rebuild": true}), "Error", "disk root, but the VM is protected")
	expect(t, b.update(t, object{"protect": false}), "!Error")
	if b.memo.adopt(b.state, "protect"); planVM(db, b.state, b.memo)["protect"] != true {
		t.Error("to omit protect ends an administrator's protection")
	}
}

func TestAVMOfAnotherSiteIsNeitherChangedNorCreatedAgain(t *testing.T) {
	b := newBench(t)
	b.missing = object{"kind": "site", "site": "dr"}
	r := &remote{client: b.client}
	if _, err := r.locate(t.Context(), b.state); err == nil || r.checkNoCopy(t.Context(), db) == nil {
		t.Error("it reads as deleted, or its name as free")
	}
	expect(t, b.update(t, object{}), "!Error")
	expect(t, b.update(t, object{"cpus": int64(2)}), "Error", "site dr runs the VM", "switch it back")
	expect(t, b.replace(t, object{"image": "other"}), "Error", "switch it back")
	expect(t, b.said(nil, func(j *judge) { j.destruction(t.Context(), b.state) }), "Error", "tofu state rm")
	b.missing = object{"kind": "project"}
	expect(t, b.update(t, object{"cpus": int64(2)}), "Error", "moved to a project that this token may not see")
	b.planOf = func(api.Step) object {
		return object{"effects": []any{object{"kind": "namesake", "text": "db loses its name"}}}
	}
	expect(t, b.said(db, func(j *judge) { j.creation(t.Context(), planVM(db, nil, &memo{}), succession{}) }), "Error: Cannot create VM db", "loses its name")
}

func TestACreationTellsItsTaintedVMFromThatOfAnotherResource(t *testing.T) {
	create := func(j *judge) { j.creation(t.Context(), planVM(db, nil, &memo{}), succession{}) }
	b := newBench(t)
	destroy := func(j *judge) { j.destruction(t.Context(), b.state) }
	inOneRun := func(calls ...func(*judge)) string {
		return b.said(db, func(j *judge) {
			noteManaged(j.run, b.state)
			for _, call := range calls {
				call(j)
			}
		})
	}
	expect(t, inOneRun(create), "replace VM db", "disk data", "!Error")
	expect(t, inOneRun(create, destroy), "Error", "`moved`")
	expect(t, inOneRun(destroy, create), "Warning: VM db is destroyed and created anew", "`moved`", "disk data", "!Error")
	b.vm["protect"] = true
	expect(t, inOneRun(create), "Error", "The VM is protected", "tofu untaint")
}

func TestAddressesAreUnknownOnlyIfTheyMayChange(t *testing.T) {
	nic := func(others object) []any { return []any{with(object{"network": "back"}, others)} }
	for name, c := range map[string]struct {
		changes           object
		isLeased, isKnown bool
	}{
		"a tag":              {object{"tags": []any{"a"}}, false, true},
		"a restart":          {object{"cpus": int64(2)}, false, true},
		"a limit":            {object{"nic": nic(object{"rate_limit": "1Mbit"})}, false, true},
		"an address":         {object{"nic": nic(object{"ips": []any{"10.0.0.3"}})}, false, false},
		"a network":          {object{"nic": nic(object{"network": "front"})}, false, false},
		"a tag on a LAN":     {object{"tags": []any{"a"}}, true, true},
		"a rebuild on a LAN": {object{"image": "other", "rebuild": true}, true, true},
		"a restart on a LAN": {object{"cpus": int64(2)}, true, false},
	} {
		b := newBench(t)
		if b.state["state"] = running; c.isLeased {
			b.memo.ImpliedNIC["kind"], b.memo.ImpliedNIC["ips"] = "lan", none
		}
		plan := planVM(with(with(db, object{"allow_restart": true, "state": running}), c.changes), b.state, b.memo)
		if planRuntime(plan, b.state, b.memo); isKnown(plan["addresses"]) != c.isKnown || !isKnown(plan["id"]) {
			t.Errorf("%s: %v", name, plan["addresses"])
		}
	}
}

func TestAStateWithoutTheLaterOptionsPlansEmpty(t *testing.T) {
	state := with(created(web), object{"rebuild": nil, "discard_disks": nil})
	if plan := planVM(web, state, &memo{}); !equal(plan, state) {
		t.Error(plan)
	}
}
