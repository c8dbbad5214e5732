package plans

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
)

// node refuses the deletion of a network until its sequence has that of the VM web.
type node struct {
	sync.Mutex
	sequences map[string][]string
	calls     int
	// status fails every call, and most limits the plans of a response.
	status, most int
	refused      chan struct{}
}

func (n *node) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	n.Lock()
	defer n.Unlock()
	n.calls++
	var asked api.PlanSequenceParams
	_ = json.NewDecoder(r.Body).Decode(&asked)
	id, status := fmt.Sprint(n.calls), n.status
	if asked.Sequence != nil {
		if id = *asked.Sequence; n.sequences[id] == nil {
			status = http.StatusConflict
		}
	}
	if status != 0 {
		w.WriteHeader(status)
		fmt.Fprint(w, `{"code": "some.code", "detail": "no"}`)
		return
	}
	found, made := api.SequencePlans{Sequence: id}, append([]string{}, n.sequences[id]...)
	for _, step := range asked.Steps[:min(n.most, len(asked.Steps))] {
		plan := api.Plan{Effects: []api.PlanEffect{{Outcome: "ends", Text: step.Path}}}
		if strings.HasPrefix(step.Path, "/networks") && !slices.Contains(made, "/vms/web") {
			plan.Refusal = &api.PlanRefusal{Code: "vm.conflict", What: "cannot delete it", Why: "it is in use by shop_web", Remedy: "delete web"}
			select {
			case n.refused <- struct{}{}:
			default:
			}
		} else {
			made = append(made, step.Path)
		}
		found.Plans = append(found.Plans, plan)
	}
	n.sequences[id] = made
	_ = json.NewEncoder(w).Encode(found)
}

func start(t *testing.T) (*node, *Run) {
	n := &node{sequences: map[string][]string{}, most: maxSteps, refused: make(chan struct{}, 1)}
	server := httptest.NewServer(n)
	t.Cleanup(server.Close)
	address, _ := url.Parse(server.URL)
	run := NewRun(client.New(client.Config{Endpoints: []*url.URL{address}}))
	run.quiet = time.Millisecond
	return n, run
}

func deleteVM(name string) Step { return NewStep(api.OpVmDelete, api.VmDeleteParams{VM: name}) }

var deleteNetwork = NewStep(api.OpNetworkDelete, api.NetworkDeleteParams{Network: "back"})

func reported(verdicts ...Verdict) (found diag.Diagnostics) {
	for i, v := range verdicts {
		v.Report(&found, fmt.Sprint("delete thing ", i))
	}
	return found
}

func TestALostSequenceIsSentAgainInParts(t *testing.T) {
	n, run := start(t)
	run.Ask(t.Context(), deleteVM("web"), deleteVM("db"))
	n.sequences, n.most = map[string][]string{}, 1
	v := run.Ask(t.Context(), deleteNetwork)
	if v.Refusal != nil || len(v.Effects) != 1 || v.Effects[0].Text != "/networks/back" {
		t.Errorf("%+v", v)
	}
	if run.AskNow(t.Context(), deleteNetwork).Refusal == nil {
		t.Error("the present was judged with the run's steps")
	}
}

func TestARefusalWaitsForTheRestOfTheRun(t *testing.T) {
	n, run := start(t)
	found := reported(run.Ask(t.Context(), deleteNetwork))
	if len(found) != 1 || found[0].Summary() != "Cannot delete thing 0" || !strings.Contains(found[0].Detail(), "What to do: delete web") {
		t.Errorf("%v", found)
	}
	<-n.refused
	run.quiet = 20 * time.Second
	go func() {
		<-n.refused
		run.Ask(context.Background(), deleteVM("web"))
	}()
	if v := run.Ask(t.Context(), deleteNetwork); v.Refusal != nil || !v.IsAnswered() {
		t.Errorf("%+v", v)
	}
}

func TestARefusalThatNamesASkippedThingIsNotCertain(t *testing.T) {
	_, run := start(t)
	run.Skips("shop_web")
	if v := run.Ask(t.Context(), deleteNetwork); v.Refusal != nil || len(v.Unknown) != 1 {
		t.Errorf("%+v", v)
	}
}

func TestANodeWithoutPlansBlocksNothing(t *testing.T) {
	for status, warnings := range map[int]int{http.StatusNotFound: 1, http.StatusForbidden: 1, http.StatusServiceUnavailable: 2} {
		n, run := start(t)
		n.status = status
		found := reported(run.Ask(t.Context(), deleteNetwork), run.Ask(t.Context(), deleteNetwork))
		if found.HasError() || len(found) != warnings || n.calls != warnings {
			t.Errorf("status %d, %d calls: %v", status, n.calls, found)
		}
	}
}

func TestTheSequenceEndsWithTheFirstChange(t *testing.T) {
	n, run := start(t)
	_, _ = client.Call(t.Context(), run.client, api.OpVmDelete, api.VmDeleteParams{VM: "db"})
	if run.Ask(t.Context(), deleteNetwork).IsAnswered() || n.calls != 1 {
		t.Errorf("%d calls", n.calls)
	}
}

type private map[string][]byte

func (p private) GetKey(_ context.Context, key string) ([]byte, diag.Diagnostics) { return p[key], nil }

func (p private) SetKey(_ context.Context, key string, value []byte) diag.Diagnostics {
	p[key] = value
	return nil
}

func TestAReplacementIsCheckedAgainBeforeItsDeletion(t *testing.T) {
	_, run := start(t)
	kept, found := private{}, diag.Diagnostics{}
	if run.remember(t.Context(), kept, []Step{deleteVM("db"), deleteNetwork}); len(kept) > 0 {
		t.Error("steps that need the rest of the plan were kept")
	}
	run.remember(t.Context(), kept, []Step{deleteVM("web"), deleteNetwork})
	if run.Recheck(t.Context(), kept, &found, "VM", "web") {
		t.Errorf("%v", found)
	}
	kept[replacementKey] = []byte(strings.Replace(string(kept[replacementKey]), "web", "db", 1))
	if !run.Recheck(t.Context(), kept, &found, "VM", "db") || !found.HasError() {
		t.Error("a refused creation has not stopped the deletion")
	}
}

func TestTheCommandIsToldFromItsArguments(t *testing.T) {
	for line, command := range map[string]Command{
		"destroy": destroyCommand, "-chdir=a destroy -auto-approve": destroyCommand, "plan -destroy": destroyCommand,
		"apply --destroy=true": destroyCommand, "apply destroy": otherCommand, "plan -destroy=false": otherCommand,
		"test": unknownCommand, "-version": unknownCommand,
	} {
		if found := commandOf(strings.Fields(line), func(string) string { return "" }); found != command {
			t.Errorf("%s: %d", line, found)
		}
	}
	variables := map[string]string{"TF_CLI_ARGS_plan": "-no-color -destroy"}
	if commandOf([]string{"plan"}, func(name string) string { return variables[name] }) != destroyCommand {
		t.Error("the environment does not count")
	}
}

func TestOnlyTheSecondPlanOfADestroyAsks(t *testing.T) {
	_, first := start(t)
	first.Under(destroyCommand).NoteManaged("network", "back")
	_, second := start(t)
	second.Under(destroyCommand).NoteDeletion()
	if first.NoteDeletion(); !first.IsSilent() || second.IsSilent() {
		t.Error(first.IsSilent(), second.IsSilent())
	}
}

func TestARefusedChangeIsRepeatedOnceForEachDeletion(t *testing.T) {
	_, run := start(t)
	end, mayRepeat := run.Deleting(), run.Attempt(t.Context())
	if mayRepeat("vm.invalid") {
		t.Error("no deletion lifts this")
	}
	go end()
	if !mayRepeat("project.quota") || run.Attempt(t.Context())("project.quota") {
		t.Error("the deletion has not counted once")
	}
}
