package infrastructure

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework-timeouts/resource/timeouts"
	"github.com/hashicorp/terraform-plugin-framework-validators/int64validator"
	"github.com/hashicorp/terraform-plugin-framework-validators/setvalidator"
	"github.com/hashicorp/terraform-plugin-framework-validators/stringvalidator"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/setdefault"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringdefault"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"novacron.internal/provider/internal/frame"
	"novacron.internal/provider/internal/spelling"
)

const noLimit = -1

var (
	// hostAccess is what "all" allows.
	hostAccess = []string{"bridges", "downloads", "host-cpu", "loopback", "pci", "ports", "spoofing", "user-network"}
	quotaSize  = spelling.Size.OrZero("0")
)

type projectModel struct {
	ID          types.String   `tfsdk:"id"`
	Name        types.String   `tfsdk:"name"`
	Description types.String   `tfsdk:"description"`
	VMs         types.Int64    `tfsdk:"vms"`
	CPUs        types.Int64    `tfsdk:"cpus"`
	Memory      types.String   `tfsdk:"memory"`
	Disk        types.String   `tfsdk:"disk"`
	Pools       types.Set      `tfsdk:"pools"`
	Networks    types.Set      `tfsdk:"networks"`
	Images      types.Set      `tfsdk:"images"`
	Allow       types.Set      `tfsdk:"allow"`
	MaxShares   types.Int64    `tfsdk:"max_cpu_shares"`
	PurgeTrash  types.Bool     `tfsdk:"purge_trash"`
	Timeouts    timeouts.Value `tfsdk:"timeouts"`
}

func (project) Schema(ctx context.Context, _ resource.SchemaRequest, resp *resource.SchemaResponse) {
	count := func(description string) schema.Attribute {
		return schema.Int64Attribute{Optional: true, Validators: []validator.Int64{int64validator.AtLeast(0)}, Description: description + " Omitted: no limit."}
	}
	size := func(description string) schema.Attribute {
		return schema.StringAttribute{
			Optional: true, Computed: true, Default: stringdefault.StaticString("none"), Validators: check(sizeLimitFault).all(),
			Description: description + " Default: none, which is no limit.",
		}
	}
	names := func(most int, each validator.String, description string) schema.Attribute {
		return schema.SetAttribute{
			Optional: true, Computed: true, ElementType: types.StringType, Default: setdefault.StaticValue(setOf(nil)), Description: description,
			Validators: []validator.Set{setvalidator.SizeAtMost(most), setvalidator.NoNullValues(), setvalidator.ValueStringsAre(each)},
		}
	}
	fullName := matching(`([a-z0-9-]+_)?[a-z0-9.-]+`, "use a full name, such as shop_back")
	resp.Schema = schema.Schema{
		Description: "A project with its quota, what it allows and what others share with it. It needs an administrator. Import it by its name or id.",
		Blocks:      map[string]schema.Block{"timeouts": frame.TimeoutsBlock(ctx)},
		Attributes: map[string]schema.Attribute{
			"id": schema.StringAttribute{Computed: true, Description: "The project's id, which stays when it is renamed."},
			"name": schema.StringAttribute{
				Required: true, Validators: projectName.all(),
				Description: "The project's name. Only an empty project can be renamed; its grants stay, and its tokens end.",
			},
			"description": schema.StringAttribute{
				Optional: true, Computed: true, Default: stringdefault.StaticString(""),
				Validators: []validator.String{stringvalidator.UTF8LengthAtMost(1000)}, Description: "A note, as plain text.",
			},
			"vms":      count("The most VMs, running or not."),
			"cpus":     count("The most vCPUs of all VMs."),
			"memory":   size("The most memory of all VMs, such as 128G."),
			"disk":     size("The most of all disks and images, such as 2T."),
			"pools":    names(64, stringvalidator.LengthAtLeast(1), "The only pools for new disks and images. Omitted, empty or `all`: all pools."),
			"networks": names(64, fullName, "Full names of the lans and other projects' networks that its VMs may use."),
			"images":   names(256, fullName, "Full names of other projects' images that it may use."),
			"allow": names(64, stringvalidator.OneOfCaseInsensitive(append([]string{"all", "delete-backups"}, hostAccess...)...),
				"The ways in which its VMs may reach their hosts: "+strings.Join(hostAccess, ", ")+"; or `all`. `delete-backups`, which `all` does not include, lets members delete backups."),
			"max_cpu_shares": schema.Int64Attribute{
				Optional: true, Validators: []validator.Int64{int64validator.Between(100, 10000)},
				Description: "The most CPU shares of each VM, from 100 to 10000. Omitted: 100, but 10000 in the project `default`.",
			},
			"purge_trash": purgeAttribute("project"),
		},
	}
}

func sizeLimitFault(text string) string {
	if strings.EqualFold(strings.TrimSpace(text), "none") || quotaSize.Value(types.StringValue(text)) != nil {
		return ""
	}
	return fmt.Sprintf("%q is not a valid size: use 128G, 2T or none (a bare number is MiB).", text)
}

func sizeLimit(text types.String) *int64 {
	if bytes := quotaSize.Value(text); bytes != nil {
		return bytes
	}
	return new(int64(noLimit))
}

func countLimit(count types.Int64) *int64 {
	return orStored(count, types.Int64Value(noLimit)).ValueInt64Pointer()
}

// sharesLimit is 0 for the project's usual limit.
func sharesLimit(shares types.Int64) *int64 { return new(shares.ValueInt64()) }

func sharesState(limit *int64) types.Int64 {
	if limit == nil || *limit == 0 {
		return types.Int64Null()
	}
	return types.Int64Value(*limit)
}

func sizeMeaning(text string) string {
	return strconv.FormatInt(*sizeLimit(types.StringValue(text)), 10)
}

func sizeText(bytes *int64) types.String {
	if bytes == nil {
		return types.StringValue("none")
	}
	return quotaSize.State(types.StringNull(), *bytes)
}

func poolMeaning(pools []string) []string {
	if pools = sorted(mapped(pools, strings.ToLower)); slices.Equal(pools, []string{"all"}) {
		return nil
	}
	return pools
}

func sharedMeaning(names []string) []string {
	return sorted(mapped(names, func(name string) string { return spelling.Full(spelling.DefaultProject, strings.ToLower(name)) }))
}

func allowMeaning(words []string) []string {
	words = mapped(words, strings.ToLower)
	if all := slices.Index(words, "all"); all >= 0 {
		words = slices.Replace(words, all, all+1, hostAccess...)
	}
	return sorted(words)
}

func poolsToSend(pools types.Set) []string {
	if len(poolMeaning(texts(pools))) == 0 {
		return []string{}
	}
	return texts(pools)
}

func allowsToSend(allow types.Set) []string { return append([]string{}, allowMeaning(texts(allow))...) }
