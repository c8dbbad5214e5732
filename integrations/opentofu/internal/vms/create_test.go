package vms

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"novacron.internal/provider/internal/client"
)

func TestOnlyItsTaskSaysWhichVMACreationHasMade(t *testing.T) {
	const cutOff = `{"task": {"id": "t", "state": "failed", "resource": {"id": "ours"}, "error": {"code": "task.cut_off"}}}`
	for name, c := range map[string]struct {
		status    int
		response  string
		isUndone  bool
		id        string
		creations int
	}{
		"no result":        {409, `{"code": "api.outcome_unknown", "detail": "lost", "outcome": "unknown"}`, false, "", 1},
		"cut off too late": {202, cutOff, false, "ours", 1},
		"cut off in time":  {202, cutOff, true, "", maxCreations},
	} {
		creations := make(chan struct{}, 10)
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
			switch isOurs := strings.HasSuffix(request.URL.Path, "/ours"); {
			case request.Method == http.MethodPost:
				creations <- struct{}{}
				w.WriteHeader(c.status)
				fmt.Fprint(w, c.response)
			case isOurs && c.isUndone:
				w.WriteHeader(http.StatusNotFound)
				fmt.Fprint(w, `{"code": "vm.not_found", "detail": "none", "missing": "vm"}`)
			case isOurs:
				fmt.Fprint(w, `{"id": "ours", "name": "web"}`)
			default:
				fmt.Fprint(w, `{"id": "theirs", "name": "web"}`)
			}
		}))
		address, _ := url.Parse(node.URL)
		r := &remote{client: client.New(client.Config{Endpoints: []*url.URL{address}}), memo: &memo{}}
		err := r.create(t.Context(), created(web), nil)
		node.Close()
		if err == nil || r.id != c.id || len(creations) != c.creations {
			t.Fatalf("%s: id %q after %d creations, with %v", name, r.id, len(creations), err)
		}
		if said := client.Diagnostic("", err).Detail(); strings.Contains(said, "tofu import") != (name == "no result") {
			t.Errorf("%s: %s", name, said)
		}
	}
}
