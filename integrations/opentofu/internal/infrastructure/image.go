package infrastructure

import (
	"context"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework-timeouts/resource/timeouts"
	"github.com/hashicorp/terraform-plugin-framework-validators/stringvalidator"
	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/frame"
	"novacron.internal/provider/internal/spelling"
)

const importTimeout = time.Hour

type image struct{ session *frame.Session }

func newImage(session *frame.Session) resource.Resource { return image{session} }

type imageModel struct {
	identity
	origin
	Kind       types.String   `tfsdk:"kind"`
	Pool       types.String   `tfsdk:"pool"`
	PurgeTrash types.Bool     `tfsdk:"purge_trash"`
	SHA256     types.String   `tfsdk:"sha256"`
	SizeBytes  types.Int64    `tfsdk:"size_bytes"`
	Source     types.String   `tfsdk:"source"`
	Timeouts   timeouts.Value `tfsdk:"timeouts"`
}

func (image) Metadata(_ context.Context, req resource.MetadataRequest, resp *resource.MetadataResponse) {
	resp.TypeName = req.ProviderTypeName + "_image"
}

// webAddress does not repeat the text, which may hold a password.
func webAddress(text string) string {
	if address, err := url.Parse(text); err != nil || address.Host == "" || (address.Scheme != "http" && address.Scheme != "https") {
		return "Use an http:// or https:// URL, with special characters of a password encoded, such as %2F for /. " +
			"A name such as debian/13 belongs in catalog, and a path in file."
	}
	return ""
}

func (image) Schema(ctx context.Context, _ resource.SchemaRequest, resp *resource.SchemaResponse) {
	name := matching(`[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?`, "use up to 63 letters, digits, dots and -, and give the project in project")
	notEmpty := []validator.String{stringvalidator.LengthAtLeast(1)}
	ofVM := append(slices.Clone(notEmpty), stringvalidator.AlsoRequires(path.MatchRoot("vm")))
	resp.Schema = schema.Schema{
		Description: "A disk image, ISO or kernel, from a URL, the catalog, a local file or a VM; an imported one needs none of them. Other content replaces the image. Import it by its name, full name, id or SHA-256.",
		Blocks:      map[string]schema.Block{"timeouts": frame.TimeoutsBlock(ctx)},
		Attributes: withIdentity("image", name, map[string]schema.Attribute{
			"url": schema.StringAttribute{
				Optional: true, Computed: true, Sensitive: true, Validators: check(webAddress).all(),
				Description: "The URL from which a node downloads it. Another URL replaces the image, unless only the login differs, or `checksum` is a digest that stays.",
			},
			"catalog": schema.StringAttribute{
				Optional: true, Computed: true, Validators: matching(`([a-z0-9.-]+/[a-z0-9.-]+)?`, "use a name that `novacron image catalog` lists, such as debian/13").all(),
				Description: "Its name in the catalog, such as debian/13. A newer build there changes nothing.",
			},
			"file": schema.StringAttribute{
				Optional: true, Computed: true,
				Description: "A file on the machine that runs OpenTofu, which is uploaded. Each plan reads it, and other content replaces the image.",
			},
			"vm": schema.StringAttribute{
				Optional: true, Validators: notEmpty,
				Description: "The name or id of a VM whose disk is copied. Its hardware becomes the default of new VMs. Another VM replaces the image; what this one writes later changes nothing.",
			},
			"snapshot": schema.StringAttribute{
				Optional: true, Validators: ofVM,
				Description: "The snapshot of `vm` to copy. A change replaces the image. Omitted: the VM as it is at the apply.",
			},
			"disk": schema.StringAttribute{
				Optional: true, Validators: ofVM,
				Description: "The disk of `vm` to copy. A change replaces the image. Omitted: the one that it boots from.",
			},
			"checksum": schema.StringAttribute{
				Optional: true, Computed: true, Sensitive: true, Validators: check(checksumFault).all(),
				Description: "The SHA-256 or SHA-512 of the file before unpacking, a list that has it, or the list's URL. Another digest replaces a downloaded image.",
			},
			"kind": schema.StringAttribute{
				Optional: true, Computed: true, Validators: []validator.String{stringvalidator.OneOfCaseInsensitive("disk", "iso", "boot")},
				Description: "disk, iso or boot. A change replaces the image. Omitted: detected from the content, and then kept.",
			},
			"pool": schema.StringAttribute{
				Optional: true, Computed: true, Validators: notEmpty,
				Description: "The pool of its first copy; nodes fetch further ones as they need them. A pool without a copy replaces the image. Omitted: `local`, or the project's first pool, and then kept.",
			},
			"purge_trash": purgeAttribute("image"),
			"file_sha256": schema.StringAttribute{Computed: true, Description: "The SHA-256 of `file` when it was uploaded."},
			"sha256":      schema.StringAttribute{Computed: true, Description: "The SHA-256 of the stored image, after any unpacking and conversion."},
			"size_bytes":  schema.Int64Attribute{Computed: true, Description: "Its size as a guest sees it."},
			"source":      schema.StringAttribute{Computed: true, Description: "The file name or URL that it came from, without credentials; or the VM."},
		}),
	}
}

func (image) ValidateConfig(ctx context.Context, req resource.ValidateConfigRequest, resp *resource.ValidateConfigResponse) {
	var m imageModel
	resp.Diagnostics.Append(req.Config.Get(ctx, &m)...)
	origins := slices.DeleteFunc([]types.String{m.URL, m.Catalog, m.File, m.VM}, func(text types.String) bool { return text.ValueString() == "" })
	if len(origins) > 1 {
		resp.Diagnostics.AddError("An image has one origin", "Set only one of url, catalog, file and vm.")
	}
	if isGiven(m.VM) && (m.Checksum.ValueString() != "" || (isSet(m.Kind) && !strings.EqualFold(m.Kind.ValueString(), "disk"))) {
		resp.Diagnostics.AddError("An image from a VM is a new disk image", "Omit checksum and kind.")
	}
}

func readImage(ctx context.Context, c *client.Client, name string) (api.ClusterImage, error) {
	return client.Call(ctx, c, api.OpClusterImageRead, api.ClusterImageReadParams{Image: name}, everywhere)
}

func (m *imageModel) take(found api.ClusterImage) {
	m.identity.take(found.Name)
	m.Kind = preferText(strings.ToLower, m.Kind, types.StringValue(found.Kind))
	// The other fields describe the asked node's copy, so they would change with the endpoint.
	if !isSet(m.Pool) {
		m.Pool = types.StringValue(found.Pool)
		if shared := slices.IndexFunc(found.Copies, func(one api.ImageCopy) bool { return one.Shared }); shared >= 0 {
			m.Pool = types.StringValue(found.Copies[shared].Pool)
		}
	}
	if !isSet(m.Source) {
		m.Source = types.StringValue(found.Source)
	}
	m.SHA256, m.SizeBytes = types.StringValue(found.SHA256), types.Int64Value(found.SizeBytes)
	m.PurgeTrash = types.BoolValue(m.PurgeTrash.ValueBool())
}

func (r image) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	var plan imageModel
	resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...)
	c := r.session.Client(&resp.Diagnostics)
	ctx, cancel := frame.WithTimeout(ctx, plan.Timeouts.Create, importTimeout, &resp.Diagnostics)
	defer cancel()
	if resp.Diagnostics.HasError() {
		return
	}
	name, err := plan.newName(ctx, c)
	if err == nil {
		_, err = readImage(ctx, c, name)
	}
	run := r.session.Plans()
	if !isImportedEarly(run, name) && !isFree(&resp.Diagnostics, err, "image", name, "project") {
		return
	}
	if err = plan.hash(); err == nil {
		err = adopt(run, name, func() error {
			if isGiven(plan.VM) {
				return plan.copyVM(ctx, c, name, &resp.Diagnostics)
			}
			return plan.send(ctx, c, name)
		})
	}
	if frame.Failed(&resp.Diagnostics, err, "Cannot create image %s", name) && !client.IsInDoubt(err) {
		return
	}
	if err == nil {
		resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root("id"), name)...)
	}
	if ctx.Err() != nil {
		ctx, cancel = afterDoubt(ctx)
		defer cancel()
	}
	found, unread := readImage(ctx, c, name)
	if unread == nil {
		plan.take(found)
		resp.Diagnostics.Append(resp.State.Set(ctx, plan)...)
	} else if err == nil {
		frame.Failed(&resp.Diagnostics, unread, "Cannot read the new image %s", name)
	}
}

// hash reads a file that was missing in the plan.
func (m *imageModel) hash() error {
	if !m.FileSHA256.IsUnknown() {
		return nil
	}
	digest, err := hashFile(m.File.ValueString())
	m.FileSHA256 = types.StringValue(digest)
	return err
}

// send has a node download the image, or uploads it, and waits until it is verified.
func (m *imageModel) send(ctx context.Context, c *client.Client, name string) error {
	kind := given(types.StringValue(strings.ToLower(m.Kind.ValueString())))
	if !isGiven(m.File) {
		address := m.URL.ValueString() + m.Catalog.ValueString()
		params := api.ImageImportParams{URL: address, Name: &name, Kind: kind, Pool: given(m.Pool), Checksum: given(m.Checksum)}
		_, err := client.Run(ctx, c, api.OpImageImport, params, everywhere, client.AgainIfCutOff())
		return err
	}
	file, err := os.Open(expandHome(m.File.ValueString()))
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	// With the digest, the node refuses a file that has changed since the plan.
	params := api.ImageUploadParams{
		Name: &name, Kind: kind, Pool: given(m.Pool), File: new(filepath.Base(file.Name())), Size: new(info.Size()),
		SHA256: given(m.FileSHA256), Checksum: given(m.Checksum),
	}
	started, err := client.Upload(ctx, c, api.OpImageUpload, params, file, everywhere)
	if err == nil {
		_, err = c.Wait(ctx, started.Task)
	}
	return err
}

func (r image) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	var state imageModel
	resp.Diagnostics.Append(req.State.Get(ctx, &state)...)
	c := r.session.Client(&resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}
	found, err := readImage(ctx, c, state.ID.ValueString())
	if client.IsMissing(err, "image", "project") {
		forget(ctx, c, resp, "image", state.ID.ValueString(), spelling.ProjectOf(state.ID.ValueString()))
		return
	}
	if err == nil && found.SHA256 != state.SHA256.ValueString() {
		// It is being imported, or someone has put other content under its name.
		state.Pool, state.Source = types.StringNull(), types.StringNull()
		wasFromVM := isGiven(state.VM)
		if state.origin, err = unrecordedOrigin(ctx, c, found); wasFromVM {
			state.Checksum = types.StringNull() // Unlike an imported image, it is not the configured one.
		}
	}
	if !frame.Failed(&resp.Diagnostics, err, "Cannot read image %s", state.ID.ValueString()) {
		state.take(found)
		r.session.Plans().NoteManaged("image", state.ID.ValueString())
		resp.Diagnostics.Append(resp.State.Set(ctx, state)...)
	}
}

// Update only records the plan: all that the cluster stores of an image is fixed.
func (image) Update(_ context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	resp.State.Raw = req.Plan.Raw
}

func (r image) Delete(ctx context.Context, req resource.DeleteRequest, resp *resource.DeleteResponse) {
	var state imageModel
	if resp.Diagnostics.Append(req.State.Get(ctx, &state)...); resp.Diagnostics.HasError() {
		return
	}
	r.session.Plans().Delete(ctx, req.Private, &resp.Diagnostics, "image", state.ID.ValueString(), func(ctx context.Context, diagnostics *diag.Diagnostics) {
		r.remove(ctx, state, diagnostics)
	})
}

func (r image) remove(ctx context.Context, state imageModel, diagnostics *diag.Diagnostics) {
	defer r.session.Plans().Deleting()()
	c := r.session.Client(diagnostics)
	ctx, cancel := frame.WithTimeout(ctx, state.Timeouts.Delete, changeTimeout, diagnostics)
	defer cancel()
	if diagnostics.HasError() {
		return
	}
	name, etag := state.ID.ValueString(), ""
	found, err := client.Call(ctx, c, api.OpClusterImageRead, api.ClusterImageReadParams{Image: name}, everywhere, client.ETag(&etag))
	if client.IsMissing(err, "image", "project") || frame.Failed(diagnostics, err, "Cannot delete image %s", name) {
		return
	}
	if isSet(state.SHA256) && found.SHA256 != state.SHA256.ValueString() {
		diagnostics.AddError("Cannot delete image "+name, "Its content is not the one that the plan has seen.\n\nWhat to do: plan again.")
		return
	}
	err = removal{
		noun: "image", purges: state.PurgeTrash.ValueBool(),
		remove: func() error {
			_, err := client.Call(ctx, c, api.OpClusterImageDelete, api.ClusterImageDeleteParams{Image: name}, everywhere, client.IfMatch(etag))
			return err
		},
		inspect: func(refusal *client.Error) (holders, error) {
			found, err := readImage(ctx, c, name)
			if err != nil {
				return holders{}, err
			}
			held, err := imageHolders(ctx, c, found)
			held.lasting = held.lasting || tellsOfMore(refusal.Detail, name, held.entries)
			return held, err
		},
	}.run(ctx, c)
	frame.Failed(diagnostics, err, "Cannot delete image %s", name)
}

// tellsOfMore says whether a refusal has a cause that reading the image does not show: an unknown
// one, or users in other projects, which a member does not see.
func tellsOfMore(refusal, name string, entries []api.TrashEntry) bool {
	if !strings.Contains(refusal, saysInUse) {
		return len(entries) > 0 // Without entries nothing can be lost by waiting for it to pass.
	}
	isForeign := func(entry api.TrashEntry) bool { return spelling.ProjectOf(*entry.VM) != spelling.ProjectOf(name) }
	return strings.Contains(refusal, saysOtherProjects) && !slices.ContainsFunc(entries, isForeign)
}

func imageHolders(ctx context.Context, c *client.Client, found api.ClusterImage) (holders, error) {
	entries, _, err := readTrash(ctx, c, func(entry api.TrashEntry) bool {
		return slices.ContainsFunc(found.Copies, func(one api.ImageCopy) bool { return slices.Contains(entry.Images, one.ID) })
	})
	return classifyUses(found, entries), err
}

// classifyUses finds the uses of an image that purging the entries would not end. Among them is the
// trash of a node that is down, or whose release does not tell an entry's images.
func classifyUses(found api.ClusterImage, entries []api.TrashEntry) holders {
	held := holders{entries: entries}
	for _, use := range found.Uses {
		user, _, _ := strings.Cut(use, " (")
		ends := slices.ContainsFunc(entries, func(entry api.TrashEntry) bool {
			if entry.Kind == "vm" {
				return !slices.Contains(found.UsedBy, user) && strings.Contains(user, shortID(entry))
			}
			return user == *entry.VM // It exists, but needs the image only for its trash.
		})
		if isVM := slices.Contains(found.UsedBy, user); !ends {
			held.lasting, held.passing = held.lasting || isVM, held.passing || !isVM
		}
	}
	return held
}

func (r image) ImportState(ctx context.Context, req resource.ImportStateRequest, resp *resource.ImportStateResponse) {
	c := r.session.Client(&resp.Diagnostics)
	if c == nil {
		return
	}
	name, err := strings.TrimSpace(req.ID), error(nil)
	if !copyID.MatchString(name) {
		name, err = importedName(ctx, c, name)
	}
	if !frame.Failed(&resp.Diagnostics, err, "Cannot import image %s", req.ID) {
		resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root("id"), name)...)
	}
}
