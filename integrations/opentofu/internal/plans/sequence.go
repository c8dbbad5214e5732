package plans

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
)

const (
	// A call has at most this many steps, and stays below the node's default for the size of a request.
	maxSteps, maxBytes = 100, 256 << 10
	// maxRestarts ends the attempts behind a gateway that sends each call to another node.
	maxRestarts = 4
	busyPause   = 250 * time.Millisecond
)

// sequence mirrors one that a node keeps.
type sequence struct {
	// id is nil until the node has all of made.
	id   *string
	made []api.Step
}

// extend returns a plan for each step. If the node has lost the sequence, it gets the earlier steps again.
func (r *Run) extend(ctx context.Context, s *sequence, steps []api.Step) ([]api.Plan, error) {
	if r.obstacle.Load() != nil {
		return nil, errors.ErrUnsupported
	}
	for restarts := 0; ; restarts++ {
		all := steps
		if s.id == nil {
			all = slices.Concat(s.made, steps)
		}
		plans, err := r.send(ctx, s, all)
		if err == nil {
			plans = plans[len(all)-len(steps):]
			for i, plan := range plans {
				if plan.Refusal == nil {
					s.made = append(s.made, steps[i])
				}
			}
			return plans, nil
		}
		s.id = nil // The node may have counted some of the steps.
		switch statusOf(err) {
		case http.StatusConflict:
			if restarts < maxRestarts {
				continue
			}
		case http.StatusNotFound, http.StatusMethodNotAllowed:
			r.obstacle.Store(new("The node runs an older release, which makes no plans.\n\nWhat to do: upgrade the cluster."))
		case http.StatusForbidden:
			r.obstacle.Store(new("The node makes no plans for this token: " + err.Error() + "\n\nWhat to do: plan with an operator's token."))
		}
		return nil, err
	}
}

func (r *Run) send(ctx context.Context, s *sequence, steps []api.Step) (plans []api.Plan, err error) {
	for len(plans) < len(steps) {
		params := api.PlanSequenceParams{Steps: firstCall(steps[len(plans):]), Sequence: s.id}
		// To repeat a call whose response was lost would count its steps twice.
		found, err := client.Call(ctx, r.client, api.OpPlanSequence, params, client.AcrossProjects(), client.Patience(0))
		switch {
		case statusOf(err) == http.StatusTooManyRequests && ctx.Err() == nil:
			time.Sleep(busyPause)
		case err != nil:
			return nil, err
		case len(found.Plans) == 0 || len(found.Plans) > len(params.Steps):
			return nil, errors.New("the node's plans do not match the steps")
		default:
			s.id, plans = &found.Sequence, append(plans, found.Plans...)
		}
	}
	return plans, nil
}

func firstCall(steps []api.Step) []api.Step {
	size := 0
	for i, step := range steps {
		if size += len(step.Path) + len(step.Body); i == maxSteps || (i > 0 && size > maxBytes) {
			return steps[:i]
		}
	}
	return steps
}

func statusOf(err error) int {
	if failure, ok := errors.AsType[*client.Error](err); ok {
		return failure.Status
	}
	return 0
}

// unchecked is the verdict without an answer, which blocks nothing.
func (r *Run) unchecked(err error) Verdict {
	obstacle := r.obstacle.Load()
	if obstacle == nil {
		return Verdict{Unknown: []string{err.Error()}}
	}
	return Verdict{obstacle: *obstacle, isReported: &r.isReported}
}
