package infrastructure

import (
	"context"
	"encoding/json"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/plans"
	"novacron.internal/provider/internal/spelling"
)

// copyVM has the VM's node create the image, and reports what the node says of it.
func (m *imageModel) copyVM(ctx context.Context, c *client.Client, name string, diagnostics *diag.Diagnostics) error {
	params := api.ImageCreateParams{VM: m.VM.ValueString(), Name: name, Snapshot: given(m.Snapshot), Disk: given(m.Disk), Pool: given(m.Pool)}
	task, err := client.Run(ctx, c, api.OpImageCreate, params, client.InProject(spelling.ProjectOf(name)), client.AgainIfCutOff())
	var result struct{ Warning string }
	if err == nil && json.Unmarshal(task.Result, &result) == nil && result.Warning != "" {
		diagnostics.AddWarning("Note on image "+name, result.Warning)
	}
	return err
}

// HasHardware says whether the image that a new VM names was created from a VM, or will be in this run.
func HasHardware(ctx context.Context, c *client.Client, run *plans.Run, project, reference string) (bool, error) {
	for _, value := range run.PlannedImports.Range {
		if one := value.(Import); one.isFromVM && strings.EqualFold(spelling.Short(one.Name), spelling.Short(reference)) {
			return true, nil
		}
	}
	found, err := client.Call(ctx, c, api.OpClusterImageRead, api.ClusterImageReadParams{Image: reference}, client.InProject(project))
	if client.IsMissing(err, "image", "project") {
		return false, nil
	}
	return found.Defaults != nil, err
}
