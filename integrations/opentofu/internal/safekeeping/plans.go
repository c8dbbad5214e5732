package safekeeping

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/attr"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/types"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/plans"
)

const (
	scheduleKind, protectionKind = "backup schedule", "protection"
	// standIn is a tag in place of VMs whose ids are unknown, since the node refuses to cover nothing.
	standIn = "known-after-apply"
)

// cover is what a plan knows of the VMs and tags.
type cover struct {
	vms, tags []string
	isPartial bool
}

func coverOf(ctx context.Context, c *client.Client, project string, vms, wantedTags types.Set, stored types.Map) cover {
	known := slices.DeleteFunc(textsOf(vms), func(text string) bool { return text == "" })
	found := cover{known, tags.all(wantedTags), vms.IsUnknown() || len(known) < len(vms.Elements())}
	if references, err := namedVMs(stringsOf(stored)).references(ctx, c, project, setOf(known)); err == nil {
		found.vms = references
	}
	if found.isPartial && len(found.vms)+len(found.tags) == 0 {
		found.tags = []string{standIn}
	}
	return found
}

// adjust takes as uncertain what ends for a VM that an unknown id may mean, and a site that does not respond.
func (c cover) adjust(v *plans.Verdict, _ string) {
	if v.Refusal != nil && v.Refusal.Code == client.CodeHostLacks {
		v.Doubt()
	}
	if c.isPartial {
		for _, effect := range v.Effects {
			if effect.Outcome == "ends" {
				v.Unknown = append(v.Unknown, effect.Text+", unless an id that is known only in the apply means it or its replacement")
			}
		}
		v.Effects = nil
	}
}

// hasUnknown says whether any attribute but vms is unknown in the configuration.
func hasUnknown(req resource.ModifyPlanRequest) bool {
	var values map[string]tftypes.Value
	if req.Config.Raw.As(&values) != nil {
		return true
	}
	for name, value := range values {
		if name != "vms" && name != "timeouts" && !value.IsFullyKnown() {
			return true
		}
	}
	return false
}

func isChanged(req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) bool {
	return !resp.Plan.Raw.Equal(req.State.Raw)
}

// decided returns only the provider's own objections. What a read has failed for blocks no plan.
func decided(err error) error {
	if failure, ok := errors.AsType[*client.Error](err); !ok || failure.Status != 0 || failure.Remedy == "" || client.IsUnavailable(err) {
		return nil
	}
	return err
}

func (r *schedule) showPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) {
	run, c := r.session.Plans(), r.session.ClientIfKnown()
	if run.IsSilent() && !req.Plan.Raw.IsNull() {
		return
	}
	var state, config, plan scheduleModel
	s, exists := plans.Subject{Kind: scheduleKind, IsUnknown: hasUnknown(req)}, !req.State.Raw.IsNull()
	if exists {
		resp.Diagnostics.Append(req.State.Get(ctx, &state)...)
		s.Old = state.key().String()
	}
	key := state.key()
	s.Deletion = func(string) plans.Step {
		deleted := key
		if exists {
			deleted = state.key()
		}
		params := api.BackupScheduleDeleteParams{Schedule: deleted.name, ByMembers: &deleted.byMembers}
		return plans.NewStep(api.OpBackupScheduleDelete, params, client.InProject(deleted.project))
	}
	if req.Plan.Raw.IsNull() || !isChanged(req, resp) {
		run.Show(ctx, req, resp, s)
		return
	}
	resp.Diagnostics.Append(req.Config.Get(ctx, &config)...)
	resp.Diagnostics.Append(resp.Plan.Get(ctx, &plan)...)
	s.IsReplaced = exists && differ(plan.Name, state.Name, plan.Project, state.Project, plan.ByMembers, state.ByMembers)
	if !exists || s.IsReplaced {
		plan.Name, plan.Project, plan.ByMembers, plan.Target, plan.TimeZone = config.Name, config.Project, config.ByMembers, config.Target, config.TimeZone
		if plan.Name.IsUnknown() || plan.Project.IsUnknown() || plan.ByMembers.IsUnknown() {
			run.Show(ctx, req, resp, s)
			return
		}
		var err error
		if key, err = plan.prepare(ctx, c); decided(err) != nil {
			resp.Diagnostics.Append(client.Diagnostic("Cannot create backup schedule "+plan.Name.ValueString(), err))
		}
		if err != nil {
			return
		}
		s.New, s.Exists = key.String(), func() error { return decided(key.checkFree(ctx, c)) }
	}
	covered := coverOf(ctx, c, key.project, plan.VMs, plan.Tags, state.VMsByID)
	params, inProject := plan.request(key, covered.vms), client.InProject(key.project)
	params.Tags = covered.tags
	s.Creation, s.Adjust = []plans.Step{plans.NewStep(api.OpBackupScheduleSet, params, inProject)}, covered.adjust
	if s.Update = s.Creation; plan.Paused.ValueBool() && !state.Paused.ValueBool() {
		pause := api.BackupSchedulePauseParams{Schedule: key.name, ByMembers: &key.byMembers}
		s.Update = append(s.Update, plans.NewStep(api.OpBackupSchedulePause, pause, inProject))
	}
	run.Show(ctx, req, resp, s)
}

// differ takes pairs of a planned and a stored value.
func differ(pairs ...attr.Value) bool {
	for pair := range slices.Chunk(pairs, 2) {
		if !pair[0].Equal(pair[1]) {
			return true
		}
	}
	return false
}

func (r *protection) showPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse, state, plan protectionModel) {
	run, c := r.session.Plans(), r.session.ClientIfKnown()
	if run.IsSilent() && !req.Plan.Raw.IsNull() {
		return
	}
	s := plans.Subject{Kind: protectionKind, Old: state.String(), IsUnknown: hasUnknown(req)}
	s.Deletion = func(id string) plans.Step {
		site, name, _ := strings.Cut(id, "/")
		return plans.NewStep(api.OpSiteUnprotect, api.SiteUnprotectParams{Site: site, Protection: &name})
	}
	s.IsReplaced = !req.State.Raw.IsNull() && differ(plan.Site, state.Site, plan.Name, state.Name)
	if !isKnown(plan.Site) || !isKnown(plan.Name) || !isChanged(req, resp) {
		run.Show(ctx, req, resp, s)
		return
	}
	covered := coverOf(ctx, c, plan.projectOfNames(), plan.VMs, plan.Tags, state.VMsByID)
	params := plan.request(covered.vms)
	params.Tags = covered.tags
	s.New, s.Adjust = plan.String(), covered.adjust
	s.Creation = []plans.Step{plans.NewStep(api.OpSiteProtect, params, client.InProject(projects.word(plan.Project)))}
	s.Update = s.Creation
	s.Exists = func() error {
		if found, _ := plan.read(ctx, c); found != nil {
			return plan.existsError()
		}
		return nil
	}
	// The node would take VMs and tags from another protection, which the apply refuses.
	if rival, err := plan.rival(ctx, c, covered.vms); rival != "" && rival != s.Old && run.IsForeign(ctx, protectionKind, rival) {
		resp.Diagnostics.Append(client.Diagnostic("Cannot save protection "+s.New, err))
	}
	run.Show(ctx, req, resp, s)
}
