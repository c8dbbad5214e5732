package infrastructure

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/frame"
	"novacron.internal/provider/internal/plans"
	"novacron.internal/provider/internal/spelling"
)

const maxNamed = 10

func matching(pattern, advice string) check {
	valid := regexp.MustCompile(`(?i)^(?:` + pattern + `)$`)
	return func(text string) string {
		if valid.MatchString(text) {
			return ""
		}
		return fmt.Sprintf("%q is not valid: %s.", text, advice)
	}
}

var projectName = matching(`[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?`, "a project's name has up to 32 letters, digits and -")

// identity is what names an image or a network.
type identity struct {
	ID       types.String `tfsdk:"id"`
	Name     types.String `tfsdk:"name"`
	Project  types.String `tfsdk:"project"`
	FullName types.String `tfsdk:"full_name"`
}

func withIdentity(noun string, name check, attributes map[string]schema.Attribute) map[string]schema.Attribute {
	attributes["id"] = schema.StringAttribute{Computed: true, Description: "The same as `full_name`."}
	attributes["name"] = schema.StringAttribute{
		Required: true, Validators: name.all(), Description: "The " + noun + "'s name within its project. A change replaces it.",
	}
	attributes["project"] = schema.StringAttribute{
		Optional: true, Computed: true, Validators: projectName.all(),
		Description: "Its project. A change replaces it. Omitted: the provider's for a new " + noun + ", and an existing one stays where it is.",
	}
	attributes["full_name"] = schema.StringAttribute{
		Computed: true, Description: "PROJECT_NAME, which means this " + noun + " in every project.",
	}
	return attributes
}

// take stores a name as the API returns it.
func (i *identity) take(name string) {
	project, short := spelling.ProjectOf(name), spelling.Short(name)
	i.Name = preferText(strings.ToLower, i.Name, types.StringValue(short))
	i.Project = preferText(strings.ToLower, i.Project, types.StringValue(project))
	i.FullName = types.StringValue(project + "_" + short)
	i.ID = i.FullName
}

// plan changes the stored identity to the configured one.
func (i *identity) plan(config identity, resp *resource.ModifyPlanResponse) {
	stored := *i
	i.Name = preferText(strings.ToLower, stored.Name, config.Name)
	i.Project = preferText(strings.ToLower, stored.Project, orStored(config.Project, stored.Project))
	replaceIfChanged(resp, "name", i.Name, stored.Name)
	replaceIfChanged(resp, "project", i.Project, stored.Project)
}

// newName returns the full name of what is to be created.
func (i identity) newName(ctx context.Context, c *client.Client) (string, error) {
	project, err := projectOrDefault(ctx, c, i.Project)
	return project + "_" + i.Name.ValueString(), err
}

// plannedName is newName for a plan, and is empty if it cannot be told.
func (i identity) plannedName(ctx context.Context, session *frame.Session) string {
	c := session.ClientIfKnown()
	if c == nil || i.Name.IsUnknown() || i.Project.IsUnknown() {
		return ""
	}
	name, err := i.newName(ctx, c)
	if err != nil {
		return ""
	}
	return name
}

// foresee makes the names of a new thing known, so that the node can judge what refers to them. Those
// of a replacement stay unknown, which is what has OpenTofu replace the VMs that use it.
func (i *identity) foresee(run *plans.Run, kind, name string) {
	if name != "" && name == strings.ToLower(name) && !run.IsReplaced(kind, name) && !run.Manages(kind, name) {
		i.take(name)
	}
}

// forget drops a thing that the node says is missing, unless the token merely cannot see it.
func forget(ctx context.Context, c *client.Client, resp *resource.ReadResponse, kind, name, project string) {
	if !frame.Failed(&resp.Diagnostics, frame.CheckVisible(ctx, c, project), "Cannot read %s %s", kind, name) {
		resp.State.RemoveResource(ctx)
	}
}

// projectOrDefault chooses as the node would. Left to the node, a short name could also mean what
// another project shares.
func projectOrDefault(ctx context.Context, c *client.Client, configured types.String) (string, error) {
	if isSet(configured) {
		return strings.ToLower(configured.ValueString()), nil
	}
	if c.Project() != "" {
		return c.Project(), nil
	}
	visible, err := client.Call(ctx, c, api.OpProjectList, api.ProjectListParams{}, everywhere)
	if err == nil && len(visible.Projects) == 1 {
		return visible.Projects[0].Name, nil
	}
	return spelling.DefaultProject, err
}

// importedName returns the full name for the argument of `tofu import`.
func importedName(ctx context.Context, c *client.Client, text string) (string, error) {
	if text = strings.TrimSpace(text); strings.Contains(text, "_") {
		return text, nil
	}
	return identity{Name: types.StringValue(text)}.newName(ctx, c)
}

func importAdvice(kind, name string) string {
	return fmt.Sprintf("take it over with `tofu import novacron_%s.NAME '%s'`, or change the configuration", kind, name)
}

// namesakeError takes the error of a read of the name, and returns nil unless that has succeeded.
func namesakeError(err error, kind, name string) error {
	if err != nil {
		return nil
	}
	return &client.Error{Detail: "It exists already, and has not been changed.", Remedy: importAdvice(kind, name)}
}

// isFree judges the read that precedes a creation.
func isFree(diagnostics *diag.Diagnostics, err error, kind, name string, parents ...string) bool {
	if !client.IsMissing(err, kind, parents...) {
		frame.Failed(diagnostics, cmp.Or(err, namesakeError(err, kind, name)), "Cannot create %s %s", kind, name)
	}
	return !diagnostics.HasError()
}

// afterDoubt returns a context in which to look for the result of a change whose own has ended.
func afterDoubt(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), adviceTimeout/4)
}

func listed(names []string) string {
	if len(names) > maxNamed {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), len(names)-maxNamed)
	}
	return strings.Join(names, ", ")
}
