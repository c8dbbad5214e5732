package vms

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path"
	"strings"
	"sync"
	"testing"

	"novacron.internal/provider/internal/client"
)

const twinID = "69b19ac9-618c-4a66-a359-36274d7f089c"

// fanNode has the VM fan, which names the VM twin by its id.
type fanNode struct {
	sync.Mutex
	vm, rule              object
	hasTwin               bool
	version, writes, made int
	// unheard is how often the node refuses twin as a peer.
	unheard   int
	sentRules string
	// meanwhile may change the VM just before the write with that number, and says whether it has.
	meanwhile func(n *fanNode, write int) bool
}

func (n *fanNode) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	n.Lock()
	defer n.Unlock()
	send := func(status int, body object) {
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(body)
	}
	last := path.Base(request.URL.Path)
	if request.Method != http.MethodGet {
		if n.writes++; n.meanwhile(n, n.writes) {
			n.version++
		}
		stale := object{"code": client.CodeStale, "detail": "stale", "what": "stale"}
		switch isStale := request.Header.Get("If-Match") != fmt.Sprint(n.version); {
		case last == "firewall" && n.unheard > 0:
			n.unheard--
			send(http.StatusNotFound, object{"code": "vm.not_found", "detail": "cannot use " + twinID + " as a peer", "missing": "vm"})
		case last == "firewall":
			body, _ := io.ReadAll(request.Body)
			n.sentRules = string(body)
			send(http.StatusOK, object{})
		case isStale && last == "start":
			send(http.StatusAccepted, object{"task": object{"id": "t", "state": "failed", "error": stale}})
		case isStale:
			send(http.StatusPreconditionFailed, stale)
		default:
			n.made, n.version, n.vm["cpus"] = n.made+1, n.version+1, 2
			send(http.StatusOK, object{"task": object{"id": "t", "state": "done"}})
		}
		return
	}
	w.Header().Set("ETag", fmt.Sprint(n.version))
	switch {
	case last == "fan":
		send(http.StatusOK, n.vm)
	case last == "firewall":
		send(http.StatusOK, object{"inbound": "deny", "outbound": "allow", "rules": []any{n.rule}})
	case last == twinID && n.hasTwin:
		send(http.StatusOK, object{"id": twinID, "name": "twin"})
	default:
		send(http.StatusNotFound, object{"code": "vm.not_found", "detail": "none", "missing": "vm"})
	}
}

func (n *fanNode) destroyTwin() {
	n.hasTwin, n.vm["after"], n.rule["peer"] = false, none, "twin"+goneSuffix
}

func never(*fanNode, int) bool { return false }

// refreshedFan returns the node, and the VM with its state.
func refreshedFan(t *testing.T, meanwhile func(*fanNode, int) bool) (*fanNode, *remote, object) {
	twin := []any{"twin"}
	n := &fanNode{
		vm:   object{"id": "fan", "name": "fan", "state": stopped, "cpus": 1, "networks": []any{"back"}, "after": twin, "away_from": twin},
		rule: object{"action": "allow", "direction": "in", "traffic": "icmp", "peer": "twin"}, hasTwin: true, meanwhile: meanwhile,
	}
	server := httptest.NewServer(n)
	t.Cleanup(server.Close)
	address, _ := url.Parse(server.URL)
	r := &remote{client: client.New(client.Config{Endpoints: []*url.URL{address}}), memo: &memo{}, id: "fan"}
	if err := r.read(t.Context()); err != nil {
		t.Fatal(err)
	}
	byID := []any{twinID}
	state, err := r.observe(t.Context(), object{"after": byID, "away_from": byID, "firewall": object{"rules": []any{"allow icmp from " + twinID}}})
	if err != nil || !equal(state["away_from"], byID) {
		t.Fatal(state, err)
	}
	return n, r, state
}

func converge(t *testing.T, r *remote, plan, actual object, power string) error {
	c, err := r.prepare(plan, actual, nil, power)
	if err != nil {
		return err
	}
	return c.apply(t.Context())
}

// applyToFan applies an edit and a start. The node sees afterPlan first.
func applyToFan(t *testing.T, afterPlan func(*fanNode), meanwhile func(*fanNode, int) bool) (*fanNode, error) {
	n, r, state := refreshedFan(t, meanwhile)
	n.Lock()
	afterPlan(n)
	n.Unlock()
	plan := with(state, object{"cpus": int64(2), "away_from": none, "firewall": unknown})
	actual, err := r.readUnchanged(t.Context(), plan, state)
	if err == nil {
		err = converge(t, r, plan, actual, running)
	}
	return n, err
}

func TestOnlySomeoneElsesChangeRefusesAWrite(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(*fanNode)
		refusal string
	}{
		"a reference is bound anew": {func(*fanNode) {}, ""},
		"a peer is destroyed":       {(*fanNode).destroyTwin, ""},
		"it is on another node":     {func(n *fanNode) { n.vm["node"] = "node-b" }, ""},
		"a setting":                 {func(n *fanNode) { n.vm["description"] = "theirs" }, "in description"},
		"a new reference":           {func(n *fanNode) { n.vm["near"] = []any{"other"} }, "in near"},
		"another reference":         {func(n *fanNode) { n.vm["away_from"] = []any{"other"} }, "in away_from"},
		"a disk":                    {func(n *fanNode) { n.vm["disks"] = []any{object{"name": "data", "kind": "disk"}} }, "in disk"},
		"a rule's peer":             {func(n *fanNode) { n.rule["peer"] = "other" }, "in firewall"},
		"a rule of a gone peer":     {func(n *fanNode) { n.destroyTwin(); n.rule["action"] = "deny" }, "in firewall"},
	} {
		for step, kind := range []string{"the edit", "the task"} {
			n, err := applyToFan(t, func(*fanNode) {}, func(n *fanNode, write int) bool {
				if write == step+1 {
					c.change(n)
				}
				return write == step+1
			})
			if c.refusal == "" && (err != nil || n.made != 2) {
				t.Errorf("%s before %s: %d changes, with %v", name, kind, n.made, err)
			} else if c.refusal != "" && (!client.HasCode(err, client.CodeStale) || !strings.HasSuffix(err.Error(), c.refusal) || n.made != step) {
				t.Errorf("%s before %s is not refused: %d changes, with %v", name, kind, n.made, err)
			}
		}
	}
}

func TestAWriteIsRepeatedOnlyAFewTimes(t *testing.T) {
	n, err := applyToFan(t, func(*fanNode) {}, func(*fanNode, int) bool { return true })
	if !client.HasCode(err, client.CodeStale) || n.writes != maxWrites {
		t.Errorf("%d writes, with %v", n.writes, err)
	}
}

func TestAPeerThatTheApplyHasDestroyedIsNoChangeSinceThePlan(t *testing.T) {
	if n, err := applyToFan(t, (*fanNode).destroyTwin, never); err != nil || n.made != 2 {
		t.Errorf("%d changes, with %v", n.made, err)
	}
	n, err := applyToFan(t, func(n *fanNode) { n.destroyTwin(); n.vm["away_from"] = []any{"other"} }, never)
	if !client.HasCode(err, client.CodeStale) || n.writes != 0 {
		t.Errorf("%d writes, with %v", n.writes, err)
	}
}

func TestARuleFollowsAReplacementOfWhichTheNodeHearsLate(t *testing.T) {
	n, r, plan := refreshedFan(t, never)
	n.unheard = 1
	rules := []any{"allow icmp from 00000000-0000-4000-8000-000000000001"}
	state := with(plan, object{"firewall": with(as[object](plan["firewall"]), object{"rules": rules})})
	actual, err := r.readUnchanged(t.Context(), plan, state)
	if err == nil {
		err = converge(t, r, plan, actual, stopped)
	}
	if err != nil || !strings.Contains(n.sentRules, twinID) {
		t.Errorf("sent %q, with %v", n.sentRules, err)
	}
}
