package infrastructure

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/plans"
	"novacron.internal/provider/internal/spelling"
)

// Only its import shows that an image's URL, checksum and content are right. OpenTofu destroys a VM that
// it replaces without waiting for the new VM's image, so the VM's deletion sees to that import itself.

// Import is the creation of an image, as the plan of a VM keeps it for the apply.
type Import struct {
	Name, URL, File, FileSHA256, Checksum, Kind, Pool string
	Timeout                                           time.Duration
	isUnknown, isFromVM                               bool
}

func noteImport(ctx context.Context, run *plans.Run, name string, config imageModel, wanted origin, diagnostics *diag.Diagnostics) {
	timeout, found := config.Timeouts.Create(ctx, importTimeout)
	diagnostics.Append(found...)
	one := Import{
		Name: name, URL: wanted.URL.ValueString() + wanted.Catalog.ValueString(), File: wanted.File.ValueString(), FileSHA256: wanted.FileSHA256.ValueString(),
		Checksum: wanted.Checksum.ValueString(), Kind: config.Kind.ValueString(), Pool: config.Pool.ValueString(), Timeout: timeout,
	}
	for _, value := range []types.String{wanted.URL, wanted.Catalog, wanted.File, wanted.Checksum, config.Kind, config.Pool} {
		one.isUnknown = one.isUnknown || value.IsUnknown()
	}
	one.isFromVM = isGiven(wanted.VM)
	if name != "" {
		run.PlannedImports.Store(strings.ToLower(name), one)
	}
}

// PlannedImports is for the plan of a VM's replacement. It returns the needed images that the run creates,
// and adds to the verdict those that cannot be imported before the VM goes.
func PlannedImports(ctx context.Context, run *plans.Run, v *plans.Verdict, isNeeded func(name string) bool) (imports []Import) {
	const remedy = "first apply the image alone, with -target, or set rebuild = true"
	for _, value := range run.PlannedImports.Range {
		one := value.(Import)
		if v.Refusal != nil || !isNeeded(one.Name) {
			continue
		} else if one.isFromVM {
			v.Unknown = append(v.Unknown, "the VM may be destroyed before image "+one.Name+" is created. To be sure of the image, "+remedy)
		} else if one.isUnknown {
			v.Unknown = append(v.Unknown, "the VM is destroyed before the apply knows the origin of image "+one.Name+". To have it checked, "+remedy)
		} else if refusal := run.AskNow(ctx, importStep(trialName(one.Name), one.File)).Refusal; refusal == nil {
			imports = append(imports, one)
		} else if one.FileSHA256 == "" { // A file that the plan has read is certain enough.
			v.Refusal = refusal
			refusal.What, refusal.Remedy = "image "+one.Name+" must be verified before the VM is destroyed: "+refusal.What, remedy
		}
	}
	return imports
}

func trialName(name string) string {
	return spelling.ProjectOf(name) + "_trial-" + strings.ToLower(rand.Text()[:8])
}

// begunImport is made once, by whoever needs it first.
type begunImport struct {
	result    func() error
	isAdopted atomic.Bool
}

func begin(run *plans.Run, key string, send func() error) *begunImport {
	found, _ := run.BegunImports.LoadOrStore(strings.ToLower(key), &begunImport{result: sync.OnceValue(send)})
	return found.(*begunImport)
}

func begun(run *plans.Run, name string) *begunImport {
	found, _ := run.BegunImports.Load(strings.ToLower(name))
	one, _ := found.(*begunImport)
	return one
}

func isImportedEarly(run *plans.Run, name string) bool {
	one := begun(run, name)
	return one != nil && !one.isAdopted.Load()
}

// adopt is for Create. A second resource with the same name gets the node's refusal.
func adopt(run *plans.Run, name string, send func() error) error {
	if one := begin(run, name, send); !one.isAdopted.Swap(true) {
		return one.result()
	}
	return send()
}

// ImportFirst is for the deletion of a VM that is replaced. It returns when the images are verified.
func ImportFirst(ctx context.Context, c *client.Client, run *plans.Run, imports []Import) error {
	for _, one := range imports {
		if err := one.verify(ctx, c, run); err != nil {
			return fmt.Errorf("the new VM's image %s cannot be imported: %w", one.Name, err)
		}
	}
	return nil
}

func (i Import) verify(ctx context.Context, c *client.Client, run *plans.Run) error {
	ctx, cancel := context.WithTimeout(ctx, i.Timeout)
	defer cancel()
	text := types.StringValue
	m := imageModel{origin: origin{URL: text(i.URL), File: text(i.File), FileSHA256: text(i.FileSHA256), Checksum: text(i.Checksum)}, Kind: text(i.Kind), Pool: text(i.Pool)}
	_, err := readImage(ctx, c, i.Name)
	if begun(run, i.Name) == nil && err == nil {
		// The image that it replaces has the name until the VM is gone.
		return begin(run, "trial of "+i.Name, func() error { return m.try(ctx, c, trialName(i.Name)) }).result()
	} else if err != nil && !client.IsMissing(err, "image", "project") {
		return err
	}
	// The image's own Create is better, since it follows what the image depends on.
	run.FallsQuiet(ctx, func() bool { return begun(run, i.Name) != nil })
	return begin(run, i.Name, func() error { return m.send(ctx, c, i.Name) }).result()
}

func (m *imageModel) try(ctx context.Context, c *client.Client, name string) error {
	err := m.send(ctx, c, name)
	if err != nil && !client.IsInDoubt(err) {
		return err
	}
	ctx, cancel := afterDoubt(ctx)
	defer cancel()
	return errors.Join(err, removal{
		noun: "image",
		remove: func() error {
			_, err := client.Call(ctx, c, api.OpClusterImageDelete, api.ClusterImageDeleteParams{Image: name}, everywhere)
			return err
		},
		inspect: func(*client.Error) (holders, error) { return holders{passing: true}, nil },
	}.run(ctx, c))
}
