package infrastructure

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/plans"
)

func (r image) ModifyPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) {
	var state, config, plan imageModel
	exists := !req.State.Raw.IsNull()
	if exists {
		resp.Diagnostics.Append(req.State.Get(ctx, &state)...)
	}
	if req.Plan.Raw.IsNull() {
		r.showPlan(ctx, req, resp, "", state.ID.ValueString(), state)
		return
	}
	resp.Diagnostics.Append(req.Config.Get(ctx, &config)...)
	if resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...); resp.Diagnostics.HasError() {
		return
	}
	wanted := config.origin
	isAbsent := wanted.readFile(exists, &resp.Diagnostics)
	if !exists {
		if wanted.isEmpty() {
			resp.Diagnostics.AddError("Cannot create image "+config.Name.ValueString(),
				"Only an image that was imported can do without its origin.\n\nWhat to do: set one of url, catalog, file and vm.")
		}
		name := config.plannedName(ctx, r.session)
		plan.origin = wanted
		plan.foresee(r.session.Plans(), "image", name)
		resp.Diagnostics.Append(resp.Plan.Set(ctx, plan)...)
		noteImport(ctx, r.session.Plans(), name, config, wanted, &resp.Diagnostics)
		r.showPlan(ctx, req, resp, name, "", plan)
		return
	}
	purges := plan.PurgeTrash
	plan = state
	plan.PurgeTrash, plan.Timeouts = purges, config.Timeouts
	plan.identity.plan(config.identity, resp)
	plan.Kind = preferText(strings.ToLower, state.Kind, orStored(config.Kind, state.Kind))
	replaceIfChanged(resp, "kind", plan.Kind, state.Kind)
	plan.Pool = preferText(strings.ToLower, state.Pool, orStored(config.Pool, state.Pool))
	if !plan.Pool.Equal(state.Pool) && !r.hasCopy(ctx, state, plan.Pool.ValueString()) {
		resp.RequiresReplace.Append(path.Root("pool"))
	}
	if isAbsent && wanted.File.Equal(state.File) {
		wanted.FileSHA256 = state.FileSHA256
	}
	plan.VM, plan.Snapshot, plan.Disk = wanted.VM, wanted.Snapshot, wanted.Disk
	switch verdict := wanted.judge(state); {
	case verdict == keep || wanted.isEmpty() || (isAbsent && state.File.Equal(unrecorded)):
	case verdict == record:
		plan.origin = wanted
		plan.Catalog = preferText(strings.ToLower, state.Catalog, wanted.Catalog)
		plan.Checksum = preferText(digestOrText, state.Checksum, wanted.Checksum)
	default:
		plan.origin = wanted
		// OpenTofu marks those of them that differ.
		for _, name := range []string{"url", "catalog", "file", "vm", "snapshot", "disk", "checksum", "file_sha256"} {
			resp.RequiresReplace.Append(path.Root(name))
		}
	}
	if len(resp.RequiresReplace) > 0 && state.PurgeTrash.ValueBool() && purges.Equal(types.BoolValue(false)) {
		// The deletion gets only the state, and so would purge against the configuration.
		resp.Diagnostics.AddError("Cannot replace image "+state.ID.ValueString(),
			"The configuration no longer has purge_trash = true, but the state has, so the replacement would still purge the trash."+
				"\n\nWhat to do: first apply the change of purge_trash alone, and then the rest.")
	} else if len(resp.RequiresReplace) > 0 {
		r.showPlan(ctx, req, resp, config.plannedName(ctx, r.session), state.ID.ValueString(), state)
	}
	resp.Diagnostics.Append(resp.Plan.Set(ctx, plan)...)
}

func digestOrText(checksum string) string {
	if digest := digestOf(types.StringValue(checksum)); digest != "" {
		return digest
	}
	return checksum
}

// readFile sets FileSHA256, and says whether the file is absent. That is no error: another resource
// may write it, and an image must not depend on each machine that plans having its file.
func (wanted *origin) readFile(exists bool, diagnostics *diag.Diagnostics) bool {
	if !isGiven(wanted.File) {
		return false
	}
	if wanted.FileSHA256 = types.StringUnknown(); wanted.File.IsUnknown() {
		return false
	}
	digest, err := hashFile(wanted.File.ValueString())
	pinned := digestOf(wanted.Checksum)
	switch {
	case errors.Is(err, fs.ErrNotExist) && exists:
		diagnostics.AddAttributeWarning(path.Root("file"), "The image's file is missing", "The plan cannot tell whether "+wanted.File.String()+" has changed.")
	case errors.Is(err, fs.ErrNotExist):
		diagnostics.AddAttributeWarning(path.Root("file"), "The image's file is missing", "The apply will fail unless something creates "+wanted.File.String()+" first.")
	case err != nil:
		diagnostics.AddAttributeError(path.Root("file"), "Cannot read the image's file", err.Error())
	case len(pinned) == len(digest) && pinned != digest:
		diagnostics.AddAttributeError(path.Root("file"), "The image's file does not match its checksum",
			"Its SHA-256 is "+digest+".\n\nWhat to do: get the file again, or correct checksum.")
	default:
		wanted.FileSHA256 = types.StringValue(digest)
	}
	return errors.Is(err, fs.ErrNotExist)
}

func (r image) hasCopy(ctx context.Context, state imageModel, pool string) bool {
	c := r.session.ClientIfKnown()
	if c == nil {
		return false
	}
	found, _ := readImage(ctx, c, state.ID.ValueString())
	return slices.ContainsFunc(found.Copies, func(one api.ImageCopy) bool { return strings.EqualFold(one.Pool, pool) })
}

// importStep serves an upload too, since the node takes only the name and the size from it.
func importStep(name, file string) plans.Step {
	return func(c *client.Client) (api.Step, error) {
		step, err := client.Describe(c, api.OpImageImport, api.ImageImportParams{Name: &name}, everywhere)
		if info, missing := os.Stat(expandHome(file)); err == nil && missing == nil {
			step.Body, err = json.Marshal(map[string]any{"name": name, "size": info.Size()})
		}
		return step, err
	}
}

// showPlan is for the creation of name, the deletion of old, or both. The model says whether that purges.
func (r image) showPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse, name, old string, m imageModel) {
	c, replaces := r.session.ClientIfKnown(), !req.Plan.Raw.IsNull()
	s := plans.Subject{Kind: "image", Old: old, New: name, IsReplaced: true}
	s.Deletion = func(name string) plans.Step {
		return plans.NewStep(api.OpClusterImageDelete, api.ClusterImageDeleteParams{Image: name}, everywhere)
	}
	if name != "" {
		var file types.String
		req.Config.GetAttribute(ctx, path.Root("file"), &file)
		s.Creation = []plans.Step{importStep(name, file.ValueString())}
	}
	s.Exists = func() error {
		_, err := readImage(ctx, c, name)
		return namesakeError(err, "image", name)
	}
	s.Users = func(name string) []string {
		// Otherwise the trash would hold it next.
		if found, _ := readImage(ctx, c, name); found.Kind == "iso" || m.PurgeTrash.ValueBool() {
			return found.UsedBy
		}
		return nil
	}
	s.Adjust = func(v *plans.Verdict, deleted string) {
		if deleted == "" || v.Refusal == nil || !strings.Contains(v.Refusal.What, saysInUse) {
			return
		}
		found, _ := readImage(ctx, c, deleted)
		held, _ := imageHolders(ctx, c, found)
		deletion := removal{noun: "image", purges: m.PurgeTrash.ValueBool()}
		// The node leaves a VM its old image if the one that it is rebuilt from has yet to be imported.
		isLeft := len(found.UsedBy) > 0 && r.session.Plans().AllLeave(s.Kind, deleted, found.UsedBy) &&
			!held.passing && !tellsOfMore(v.Refusal.What, deleted, held.entries)
		if v.Refusal.Why == saysOnlyTrash || (isLeft && !replaces && found.Kind != "iso") {
			deletion.adjust(v, held.entries, !replaces && r.session.Plans().MayDestroy())
		} else if replaces && deletion.purges {
			// The VMs that are replaced with it are planned only after it.
			r.session.Plans().Expect(v, s.Kind, deleted, name, found.UsedBy)
			v.Effects = append(v.Effects, deletion.purgeEffect(held.entries))
		} else if replaces && found.Kind == "iso" && !strings.EqualFold(name, deleted) {
			r.session.Plans().Expect(v, s.Kind, deleted, name, found.UsedBy) // The VMs may change their ISO in between.
		}
		if v.Refusal != nil && replaces {
			v.Refusal.Remedy = "leave this resource as it was, and add the new content as another novacron_image with another name. Remove this one when nothing holds it"
		}
	}
	r.session.Plans().Show(ctx, req, resp, s)
}
