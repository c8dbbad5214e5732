package infrastructure

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/booldefault"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/plans"
)

const (
	// The cluster's records may name a VM, its replica or a purged entry a little longer than they exist.
	settleTime  = 30 * time.Second
	settlePause = 500 * time.Millisecond
	// A node has one second to list its trash, which a busy one may miss.
	maxTrashReads = 5
)

// Only the words of a refusal tell all that is in the way. test_refusals.py compares these with the node's.
const (
	saysNotEmpty      = "the project is not empty: "
	saysOnlyTrash     = "only the trash holds it"
	saysInUse         = " is in use by "
	saysOtherProjects = "VMs of other projects"
	saysSlow          = "no response within "
)

func purgeAttribute(noun string) schema.Attribute {
	return schema.BoolAttribute{
		Optional: true, Computed: true, Default: booldefault.StaticBool(false),
		Description: "Whether destroying the " + noun + " purges the trash entries that hold it, on all nodes and for good. " +
			"Otherwise it fails while there are any. It counts once it has been applied. Default: false.",
	}
}

// holders is what keeps an image or a project from being deleted.
type holders struct {
	entries []api.TrashEntry
	// lasting and passing say that there is more than those entries. What is passing may end by itself.
	lasting, passing bool
}

// readTrash returns the entries that pass the filter, and whether all nodes have responded.
func readTrash(ctx context.Context, c *client.Client, holds func(api.TrashEntry) bool) (entries []api.TrashEntry, complete bool, err error) {
	var pages []api.ClusterTrash
	for range maxTrashReads {
		pages, err = client.Pages(ctx, c, api.OpClusterTrashList, api.ClusterTrashListParams{}, everywhere)
		if !slices.ContainsFunc(pages, lacksSlowNode) {
			break
		}
	}
	complete = err == nil
	for _, page := range pages {
		complete = complete && len(page.MissingNodes) == 0
		for _, entry := range page.Entries {
			if entry.VM != nil && holds(entry) {
				entries = append(entries, entry)
			}
		}
	}
	return entries, complete, err
}

func lacksSlowNode(page api.ClusterTrash) bool {
	return slices.ContainsFunc(page.MissingNodes, func(node api.MissingNode) bool { return strings.HasPrefix(node.Why, saysSlow) })
}

func shortID(entry api.TrashEntry) string { return entry.ID[:min(8, len(entry.ID))] }

func describeEntries(entries []api.TrashEntry) string {
	var lines []string
	for _, entry := range entries[:min(len(entries), maxNamed)] {
		until := time.Unix(int64(entry.ExpiresAt), 0).UTC().Format("2006-01-02 15:04 MST")
		lines = append(lines, fmt.Sprintf("- %s of VM %s on %s, kept until %s", shortID(entry), *entry.VM, entry.Node, until))
	}
	if len(entries) > maxNamed {
		lines = append(lines, fmt.Sprintf("- and %d more, which `novacron trash list` shows", len(entries)-maxNamed))
	}
	return strings.Join(lines, "\n")
}

// removal deletes an image or a project.
type removal struct {
	noun   string
	purges bool
	remove func() error
	// inspect explains the node's refusal.
	inspect func(refusal *client.Error) (holders, error)
}

// run purges only if nothing but the trash is in the way, so that a destroy that fails loses nothing.
func (r removal) run(ctx context.Context, c *client.Client) error {
	for giveUp := time.Now().Add(settleTime); ; {
		err := r.remove()
		if err == nil || client.IsMissing(err, r.noun, "project") {
			return nil
		}
		refusal, _ := errors.AsType[*client.Error](err)
		if refusal == nil || refusal.Status != http.StatusConflict || refusal.InDoubt {
			return err
		}
		held, err := r.inspect(refusal)
		onlyTrash := len(held.entries) > 0 && !held.lasting && !held.passing
		switch {
		case client.IsMissing(err, r.noun, "project"):
			return nil
		case err != nil:
			return err
		case onlyTrash && r.purges:
			if err := purge(ctx, c, held.entries); err != nil {
				return err
			}
			giveUp = time.Now().Add(settleTime)
		case onlyTrash || held.lasting || time.Now().After(giveUp):
			return r.explain(refusal, held.entries, onlyTrash)
		default:
			time.Sleep(settlePause)
		}
	}
}

func (r removal) explain(refusal *client.Error, entries []api.TrashEntry, onlyTrash bool) *client.Error {
	if len(entries) == 0 {
		return refusal
	}
	refusal.Detail += fmt.Sprintf("\n\nThese trash entries hold the %s, and have not been purged:\n%s", r.noun, describeEntries(entries))
	if r.purges {
		refusal.Remedy = "remove what else holds it, and start the nodes that are down; purge_trash purges only when nothing else is in the way"
		return refusal
	}
	refusal.Remedy = fmt.Sprintf("to delete those disks for good, set purge_trash = true in this resource, "+
		"record that with `tofu apply -target=novacron_%[1]s.NAME`, and destroy again; or use `novacron trash purge ID`. "+
		"To keep them, destroy again when they have expired, or leave the %[1]s in place with `tofu state rm`", r.noun)
	if !onlyTrash {
		refusal.Remedy = "first remove what else holds it, and start the nodes that are down. Then, " + refusal.Remedy
	}
	return refusal
}

func purge(ctx context.Context, c *client.Client, entries []api.TrashEntry) error {
	for _, entry := range entries {
		_, err := client.Run(ctx, c, api.OpTrashPurge, api.TrashPurgeParams{Entry: entry.ID}, everywhere, client.AgainIfCutOff())
		if err != nil && !client.IsMissing(err, "trash_entry") {
			return fmt.Errorf("cannot purge the trash entry %s of VM %s: %w", shortID(entry), *entry.VM, err)
		}
	}
	return nil
}

// adjust corrects the plan of a deletion that only the trash is in the way of. Entries hold the thing
// now; without any, they are those that the same plan makes.
func (r removal) adjust(v *plans.Verdict, entries []api.TrashEntry, mayDestroy bool) {
	switch {
	case r.purges:
		v.Refusal = nil
		v.Effects = append(v.Effects, r.purgeEffect(entries))
	case mayDestroy:
		// Nothing is lost, and to refuse would keep `tofu destroy` from removing the VMs.
		v.Refusal = nil
		v.Effects = append(v.Effects, api.PlanEffect{Text: fmt.Sprintf(
			"the apply stops at this %s, since the disks of its VMs still hold it in the trash; to purge them, first apply purge_trash = true", r.noun)})
	case len(entries) > 0:
		explained := r.explain(&client.Error{Detail: v.Refusal.Why}, entries, true)
		v.Refusal.Why, v.Refusal.Remedy = explained.Detail, explained.Remedy
	default:
		v.Refusal.Remedy = fmt.Sprintf("keep the %s until the disks of its VMs have left the trash. To purge them, first apply purge_trash = true", r.noun)
	}
}

func (r removal) purgeEffect(entries []api.TrashEntry) api.PlanEffect {
	text := fmt.Sprintf("since purge_trash is true, the trash entries that hold the %s are purged for good, also those that this apply makes", r.noun)
	if len(entries) > 0 {
		text += ":\n" + describeEntries(entries)
	}
	return api.PlanEffect{Outcome: "destroys", Text: text}
}
