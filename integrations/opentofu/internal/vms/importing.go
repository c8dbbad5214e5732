package vms

import (
	"context"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/resource"

	"novacron.internal/provider/internal/api"
	"novacron.internal/provider/internal/client"
	"novacron.internal/provider/internal/frame"
	"novacron.internal/provider/internal/spelling"
)

func (v vmResource) ImportState(ctx context.Context, req resource.ImportStateRequest, resp *resource.ImportStateResponse) {
	r := &remote{client: v.session.Client(&resp.Diagnostics), memo: &memo{Hashes: map[string]string{}}}
	if r.client == nil {
		return
	}
	state, err := r.importVM(ctx, strings.TrimSpace(req.ID))
	if !frame.Failed(&resp.Diagnostics, err, "Cannot import VM %s", req.ID) {
		resp.State.Raw = fromPlain(resp.State.Schema.Type().TerraformType(ctx), state)
		resp.Diagnostics.Append(r.memo.save(ctx, resp.Private)...)
	}
}

// importVM returns the state that the shortest configuration of the VM would have.
func (r *remote) importVM(ctx context.Context, reference string) (object, error) {
	vm, err := r.find(ctx, lower(r.client.Project()), reference)
	if err != nil {
		return nil, err
	} else if vm == nil {
		return nil, &client.Error{Detail: "no VM has that name or id", Remedy: "see `novacron vm list`; a VM of another project is PROJECT_NAME"}
	}
	r.id, r.view = vm.ID, *vm
	if err := r.checkReachable(); err != nil {
		return nil, err
	}
	whole, err := r.observe(ctx, written(options, nil))
	if err != nil {
		return nil, err
	}
	naturalSize, err := r.readOrigins(ctx, whole)
	if err != nil {
		return nil, err
	}
	r.memo.adopt(whole, "protect", "secure_boot", "hyperv", "clock", "append", "boot_order", "freeze_backups")
	listed := object{}
	bus := map[bool]string{false: "virtio", true: "sata"}[whole["os"] == "windows"]
	natural := object{"size": diskSize.write(naturalSize), "bus": bus, "limit_iops": int64(0), "limit_bandwidth": "0"}
	if root := findDisk(whole["disk"], rootDisk); len(differing(diskFields, "", root, natural, "size", "bus", "limit_iops", "limit_bandwidth")) > 0 {
		listed["disk"] = whole["disk"]
	}
	implied, err := r.impliedNetwork(ctx)
	if nics := objects(whole["nic"]); len(nics) > 0 && (nics[0]["network"] != implied || nics[0]["rate_limit"] != "0") {
		listed["nic"] = whole["nic"]
	}
	return r.memo.hideImplied(whole, listed), err
}

// readOrigins adds what the VM was made from, or null where that cannot be told. It returns the
// size that the root disk would have without a block, or zero.
func (r *remote) readOrigins(ctx context.Context, state object) (int64, error) {
	name := func(attribute string, id *string) {
		if image, found := r.image(id); found {
			state[attribute], r.memo.Hashes[attribute] = spelling.Relative(r.project(), image.Name), image.SHA256
		} else if id == nil {
			state[attribute] = ""
		}
	}
	name("kernel", r.view.Kernel)
	name("initrd", r.view.Initrd)
	cloudInit, err := client.Call(ctx, r.client, api.OpVmCloudInit, api.VmCloudInitParams{VM: r.id})
	if err == nil {
		state["ssh_keys"], state["user_data"] = items(cloudInit.SSHKeys), cloudInit.UserData
	} else if client.IsUnavailable(err) {
		return 0, err
	}
	// The VM remembers a name also after a move of its disk, but it may be that of an ISO or a kernel.
	made := valueOr(r.view.Image, "")
	root := slices.IndexFunc(r.view.Disks, func(disk api.DiskView) bool { return disk.Name == rootDisk })
	if root < 0 || made == "" {
		return 0, nil
	}
	backing, isBacked := r.image(r.view.Disks[root].Image)
	pages, err := client.Pages(ctx, r.client, api.OpClusterImageList, api.ClusterImageListParams{})
	if isBacked {
		state["image"], r.memo.Hashes["image"] = spelling.Relative(r.project(), made), backing.SHA256
	}
	for _, page := range pages {
		for _, image := range page.Images {
			if image.Name == made && image.Kind == "iso" {
				return isoDiskBytes, nil
			} else if image.Name == made && image.Kind == "disk" {
				state["image"], r.memo.Hashes["image"] = spelling.Relative(r.project(), made), backing.SHA256
				return image.SizeBytes, nil
			}
		}
	}
	return 0, err
}
