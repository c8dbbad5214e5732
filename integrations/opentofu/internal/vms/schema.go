package vms

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"novacron.internal/provider/internal/frame"
	"novacron.internal/provider/internal/spelling"
)

const (
	maxNICs = 10
	// plainNICs is how many a VM can have on a node of any release, and beside any number of disks.
	plainNICs = 4
)

func (vmResource) Metadata(_ context.Context, req resource.MetadataRequest, resp *resource.MetadataResponse) {
	resp.TypeName = req.ProviderTypeName + "_vm"
}

func (vmResource) Schema(ctx context.Context, _ resource.SchemaRequest, resp *resource.SchemaResponse) {
	resp.Schema = schema.Schema{
		Description: "A VM with its disks, NICs, firewall and cloud-init data. Destroying it shuts its guest down, and moves it to the trash. Import it by its name or id.",
		Attributes:  withPasswordAttribute(attributes(vmFields)),
		Blocks: map[string]schema.Block{
			"disk": schema.ListNestedBlock{
				Description:  "A disk, identified by its name. One that is not listed goes to the trash, except for the disk root.",
				NestedObject: schema.NestedBlockObject{Attributes: attributes(diskFields)},
			},
			"nic": schema.ListNestedBlock{
				Description:  "A NIC, identified by its network. Without any, the VM has one in the default network, or else in the user network.",
				NestedObject: schema.NestedBlockObject{Attributes: attributes(nicFields)},
			},
			"firewall": schema.SingleNestedBlock{
				Description: "The firewall of the NICs in guest networks. Without it, all traffic passes.",
				Attributes:  attributes(firewallFields),
			},
			"timeouts": frame.TimeoutsBlock(ctx),
		},
	}
}

func attributes(fields []field) map[string]schema.Attribute {
	all := map[string]schema.Attribute{}
	for _, f := range fields {
		optional, computed, about := !f.required && !f.computed, !f.required, f.description
		switch f.kind.shape {
		case textShape:
			all[f.name] = schema.StringAttribute{Required: f.required, Optional: optional, Computed: computed, Description: about, Sensitive: f.sensitive}
		case numberShape:
			all[f.name] = schema.Int64Attribute{Optional: optional, Computed: computed, Description: about}
		case flagShape:
			all[f.name] = schema.BoolAttribute{Optional: optional, Computed: computed, Description: about}
		case listShape:
			all[f.name] = schema.ListAttribute{Optional: optional, Computed: computed, Description: about, ElementType: types.StringType}
		case setShape:
			all[f.name] = schema.SetAttribute{Optional: optional, Computed: computed, Description: about, ElementType: types.StringType}
		case mapShape:
			all[f.name] = schema.MapAttribute{Optional: optional, Computed: computed, Description: about, ElementType: types.StringType}
		}
	}
	return all
}

func (vmResource) ValidateConfig(_ context.Context, req resource.ValidateConfigRequest, resp *resource.ValidateConfigResponse) {
	config, found := vmOf(req.Config.Raw), &resp.Diagnostics
	validate(found, path.Empty(), vmFields, config)
	validate(found, path.Root("firewall"), firewallFields, as[object](config["firewall"]))
	validatePassword(found, passwordOf(req.Config.Raw), config)
	validateDisks(found, config)
	validateNICs(found, config)
	name, project := as[string](config["name"]), config["project"]
	if strings.Contains(name, "_") && isSet(project) && spelling.ProjectOf(name) != lower(as[string](project)) {
		invalid(found, path.Root("name"), "%s is in the project %s, not in %s; a VM's own name has no _", name, spelling.ProjectOf(name), project)
	}
	if seconds := valueOf(options, config, "shutdown_timeout"); seconds != nil && (as[int64](seconds) < 1 || as[int64](seconds) > 3600) {
		invalid(found, path.Root("shutdown_timeout"), "use 1s to 1h")
	}
	if config["secure_boot"] == true && (valueOf(settings, config, "firmware") == "bios" || valueOf(settings, config, "chipset") == "i440fx") {
		invalid(found, path.Root("secure_boot"), "Secure Boot needs the firmware uefi and the chipset q35")
	}
}

func invalid(found *diag.Diagnostics, at path.Path, format string, arguments ...any) {
	found.AddAttributeError(at, "Invalid "+at.String(), fmt.Sprintf(format, arguments...)+".")
}

func validate(found *diag.Diagnostics, at path.Path, fields []field, config object) {
	for _, f := range fields {
		if isSet(config[f.name]) {
			if _, err := f.kind.read(config[f.name]); err != nil {
				invalid(found, at.AtName(f.name), "%s", err)
			}
		}
	}
}

func validateDisks(found *diag.Diagnostics, config object) {
	disks := as[[]any](config["disk"])
	for i, disk := range objects(disks) {
		at := path.Root("disk").AtListIndex(i)
		validate(found, at, diskFields, disk)
		if findDisk(disks[:i], disk["name"]) != nil {
			invalid(found, at, "the disk %s is listed twice", disk["name"])
		}
		if isRoot(disk) && isSet(disk["pool"]) && isSet(config["pool"]) && !poolName.same("", disk["pool"], config["pool"]) {
			invalid(found, at.AtName("pool"), "the VM's pool is that of the disk root; set only one of them, and name the pool of each other disk")
		}
	}
}

func validateNICs(found *diag.Diagnostics, config object) {
	nics := objects(config["nic"])
	if len(nics) > maxNICs {
		invalid(found, path.Root("nic"), "a VM has at most %d NICs", maxNICs)
	}
	seen, inUserNetwork, unfiltered := map[any]bool{}, 0, 0
	for i, nic := range nics {
		at, network := path.Root("nic").AtListIndex(i), lower(as[string](nic["network"]))
		validate(found, at, nicFields, nic)
		filters := nicChanges(nic, object{"ips": none, "anti_spoofing": true, "rate_limit": "0", "trunk": ""}, "ips", "anti_spoofing", "rate_limit", "trunk")
		isFiltered := network != userNetwork && !isSet(nic["bridge"])
		switch {
		case nic == nil || isUnknown(nic["network"]) || isUnknown(nic["bridge"]):
		case (nic["network"] == nil) == (nic["bridge"] == nil):
			invalid(found, at, "a NIC needs either a network or a bridge")
		case seen[network]:
			invalid(found, at, "a VM has at most one NIC in each network, and one on a bridge")
		case nic["bridge"] != nil && i > 0:
			invalid(found, at, "only the first NIC can be on a bridge; use a lan")
		case !isFiltered && len(filters) > 0:
			invalid(found, at, "only a NIC in a guest network has %s", strings.Join(slices.Sorted(maps.Keys(filters)), ", "))
		}
		seen[network] = true
		if network == userNetwork {
			inUserNetwork++
		}
		if !isFiltered {
			unfiltered++
		}
	}
	if len(nics) > 0 && inUserNetwork == len(nics) && config["wait_for_address"] == true {
		invalid(found, path.Root("wait_for_address"), "%s", noAddress)
	}
	if len(nics) > 0 && unfiltered == len(nics) && len(as[[]any](as[object](config["firewall"])["rules"])) > 0 {
		invalid(found, path.Root("firewall"), "the firewall filters only NICs in guest networks, and the VM has none")
	}
}
