package plans

import (
	"context"
	"slices"
	"time"
)

// deletionLead limits the wait for a deletion that has yet to begin.
const deletionLead = 30 * time.Second

// mayYield are the refusals that a deletion can lift, by freeing a name, an address, quota or room.
var mayYield = []string{"vm.conflict", "vm.capacity", "project.quota"}

// Deleting is for Delete, which calls the result at its end. The plan may have counted on what a
// deletion frees, but OpenTofu makes it at the same time as the changes that do not depend on it.
func (r *Run) Deleting() func() {
	r.deletionsBegun.Add(1)
	return func() { r.deletionsEnded.Add(1) }
}

// IsDeleting says whether a deletion is under way.
func (r *Run) IsDeleting() bool { return r.deletionsEnded.Load() != r.deletionsBegun.Load() }

// Attempt precedes a change. Its result takes the code of a refusal, and says whether to try again
// because a deletion has ended since. It waits for one until the apply falls quiet.
func (r *Run) Attempt(ctx context.Context) func(code string) bool {
	seen := r.deletionsEnded.Load()
	return func(code string) bool {
		if !slices.Contains(mayYield, code) {
			return false
		}
		for began := time.Now(); ctx.Err() == nil; time.Sleep(min(r.quiet, pollPause)) {
			waited, isDeleting := time.Since(began), r.IsDeleting()
			if r.deletionsEnded.Load() != seen {
				return true
			} else if !isDeleting && waited >= r.quiet && (r.client.IsIdle(r.quiet) || waited >= deletionLead) {
				break
			}
		}
		return false
	}
}
