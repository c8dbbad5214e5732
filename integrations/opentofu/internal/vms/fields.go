package vms

import (
	"slices"
	"strings"

	"novacron.internal/provider/internal/spelling"
)

// field is an attribute. All that are neither required nor computed are optional, and the state
// always has their actual value.
type field struct {
	name string
	// api is its name in the requests that take it as it is.
	api         string
	description string
	kind        kind
	// standard is its value, in the API's form, if it is omitted. Nil: the node chooses it for a
	// new VM or device, and an existing one keeps it.
	standard any
	// fixed values replace the VM.
	required, computed, fixed, sensitive bool
}

const (
	rootDisk    = "root"
	userNetwork = "user"
	running     = "running"
	stopped     = "stopped"
	keptNote    = " Omitted: an existing VM keeps it."
	fixedNote   = " A change replaces the VM, or rebuilds it with rebuild = true." + keptNote
)

var (
	duration = quantity(spelling.Duration, exactly)
	none     = []any{}

	// options say how the provider acts. The nodes know nothing of them.
	options = []field{
		{name: "allow_restart", kind: flag, standard: false, description: "Whether an apply may shut down and start a running VM for a change that needs it. Default: false."},
		{name: "shutdown_timeout", kind: duration, standard: int64(60), description: "How long the guest has to shut down, up to 1h. Default: 1m."},
		{name: "force_stop", kind: flag, standard: false, description: "Whether a stop or restart powers off a guest that has not shut down in time. Destroying always does. Default: false."},
		{name: "wait_for_address", kind: flag, standard: false, description: "Whether an apply waits until a running VM has an IP address. Default: false."},
		{name: "address_timeout", kind: duration, standard: int64(300), description: "How long to wait for the address. Default: 5m."},
		{name: "rebuild", kind: flag, standard: false, description: "Whether a change of image, kernel, initrd, ssh_keys or user_data rebuilds the VM instead of replacing it. It keeps its id, addresses and data disks; its root disk goes to the trash, and a running guest is stopped for that. Default: false."},
		{name: "discard_disks", kind: setOf(diskName, 64), standard: none, description: "The data disks that this VM may lose although the provider has keep_data_disks. To destroy the VM, apply this first."},
	}

	// origins are what a VM is made from.
	origins = []field{
		{name: "image", api: "image", kind: imageName, fixed: true, description: "Disk image to clone the root disk from, or a catalog name such as debian/13. One that was created from a VM gives a new VM its hardware in place of the usual defaults." + fixedNote},
		{name: "kernel", api: "kernel", kind: imageName, fixed: true, description: "Kernel to boot directly: an image of kind boot." + fixedNote},
		{name: "initrd", api: "initrd", kind: imageName, fixed: true, description: "Initial RAM disk for the kernel: an image of kind boot." + fixedNote},
		{name: "ssh_keys", api: "ssh_keys", kind: sshKeys, fixed: true, description: "SSH public keys that cloud-init installs." + fixedNote},
		{name: "user_data", api: "user_data", kind: userData, fixed: true, sensitive: true, description: "User data for cloud-init." + fixedNote},
	}

	// editable are the attributes that the requests to create and to edit a VM share with the settings.
	editable = []field{
		{name: "publish", api: "publish", kind: setOf(publishedPort, 64), standard: none, description: "Ports to forward, as [ADDRESS:]HOST_PORT:GUEST_PORT[/udp]."},
		{name: "host_loopback", api: "host_loopback", kind: flag, standard: false, description: "Let a guest on the user network reach the host's loopback. Default: false."},
	}

	identity = []field{
		{name: "name", kind: vmName, required: true, description: "The VM's name and the guest's host name."},
		{name: "project", kind: plainName, description: "The VM's project. Omitted: the provider's for a new VM; an existing VM keeps it."},
		{name: "pool", kind: poolName, description: "Storage pool of the root disk, and of the disks that name none. Omitted: local for a new VM; existing disks stay where they are."},
		{name: "isos", kind: isoList, standard: none, description: "An ISO image for each CD-ROM drive; none leaves one empty."},
	}

	runtime = []field{
		{name: "state", kind: choice(running, stopped), standard: running, description: "running or stopped. A paused VM counts as running. Default: running."},
		{name: "initial_node", kind: plainName, description: "The node of a new VM. Omitted: the best one. It never migrates or replaces a VM."},
		{name: "id", computed: true, description: "The VM's permanent id."},
		{name: "node", computed: true, description: "The node that has the VM now."},
		{name: "status", computed: true, description: "The state that the node reports, such as running, paused, stopped or unknown."},
		{name: "addresses", kind: kind{shape: listShape}, computed: true, description: "The reserved IP addresses, then those that the guest agent reports."},
		{name: "restart_needed", kind: flag, computed: true, description: "Whether changed settings wait for a restart of the VM."},
	}

	// stored are the attributes that only a request changes.
	stored   = slices.Concat(identity, editable, settings)
	vmFields = slices.Concat(stored, origins, runtime, options)

	diskFields = []field{
		{name: "name", kind: diskName, required: true, description: "The disk's name, which the guest sees as its serial number. The disk root holds the image."},
		{name: "size", api: "size_bytes", kind: diskSize, description: "Such as 20G; it can only grow. Omitted for the disk root: the image's size."},
		{name: "pool", api: "pool", kind: poolName, description: "Storage pool. Omitted: the VM's pool."},
		{name: "bus", api: "bus", kind: choice(diskBuses...), description: "virtio, sata or scsi. Omitted: that of the first disk; an existing disk keeps it."},
		{name: "limit_iops", api: "limit_iops", kind: number(0, 1e12), description: "Reads and writes per second; 0: no limit. Omitted: unchanged."},
		{name: "limit_bandwidth", api: "limit_bytes_per_second", kind: bandwidth, description: "Bytes per second, such as 100M; 0: no limit. Omitted: unchanged."},
	}

	nicFields = []field{
		{name: "network", api: "network", kind: networkName, description: "The network's name, or user for the user network. A VM has at most one NIC in each."},
		{name: "bridge", kind: matching(`^[A-Za-z0-9_.-]{1,15}$`), description: "A host bridge instead of a network, for the first NIC of a new VM."},
		{name: "ips", api: "ips", kind: withSameSet(listOf(ipAddress, 2)), description: "An IPv4 address, an IPv6 address or both. A private network assigns the rest. Omitted: unchanged."},
		{name: "mac", api: "mac", kind: macAddress, description: "MAC address. Omitted: a free one; an existing NIC keeps it."},
		{name: "model", api: "model", kind: choice(nicModels...), description: "virtio or e1000e. Omitted: like the VM's other NICs; an existing NIC keeps it."},
		{name: "anti_spoofing", api: "anti_spoofing", kind: flag, standard: true, description: "Drop frames from other MAC and IP addresses, in a guest network. A router needs false. Default: true."},
		{name: "rate_limit", api: "limit_bits_per_second", kind: bitRate, description: "In each direction, such as 100Mbit; 0: no limit. Omitted: unchanged."},
		{name: "trunk", api: "trunk", kind: trunk, standard: "", description: "The VLANs whose tagged frames pass, such as 10,20-29, or all. Needs a lan whose trunk allows them, and anti_spoofing false."},
		{name: "name", computed: true, description: "net0 to net9, as boot_order names it."},
		{name: "kind", computed: true, description: "user, bridge, lan or private."},
	}

	firewallFields = []field{
		{name: "inbound", api: "inbound", kind: choice("allow", "deny"), description: "allow or deny, for connections to the VM that match no rule." + policyNote},
		{name: "outbound", api: "outbound", kind: choice("allow", "deny"), description: "allow or deny, for connections from the VM that match no rule." + policyNote},
		{name: "rules", api: "rules", kind: listOf(firewallRule, 1000), standard: none, description: "Such as `allow tcp:22 from 10.0.0.0/8` or `deny any to network:backend`. The first match decides."},
	}

	relations = []string{"after", "near", "away_from"}
	// firmwareSettings have an operation of their own.
	firmwareSettings = []string{"firmware", "secure_boot", "chipset"}
)

const policyNote = " Omitted: deny if the first such rule allows; otherwise a new firewall gets allow, and an existing one keeps its policy."

// withSameSet is a list that can be indexed, but whose order does not count.
func withSameSet(list kind) kind {
	list.means = setOf(anyText, 0).means
	return list
}

func fieldOf(fields []field, name string) field {
	return fields[slices.IndexFunc(fields, func(f field) bool { return f.name == name })]
}

// valueOf returns an attribute in the API's form, or nil.
func valueOf(fields []field, of object, name string) any {
	return fieldOf(fields, name).kind.value(of[name])
}

// differing returns the members of a request for the wanted values that the actual ones do not
// match: those with the given names, or else all.
func differing(fields []field, project string, wanted, actual object, names ...string) object {
	members := object{}
	for _, f := range fields {
		value := f.kind.value(wanted[f.name])
		isAsked := f.api != "" && (len(names) == 0 || slices.Contains(names, f.name))
		if isAsked && value != nil && !f.kind.same(project, wanted[f.name], actual[f.name]) {
			members[f.api] = value
		}
	}
	return members
}

// findDisk returns the disk with the name of the wanted one, or nil.
func findDisk(disks any, name any) object {
	for _, disk := range objects(disks) {
		if isSet(name) && lower(as[string](disk["name"])) == lower(as[string](name)) {
			return disk
		}
	}
	return nil
}

func shortName(vm object) string { return spelling.Short(strings.TrimSpace(as[string](vm["name"]))) }

func isRoot(disk object) bool { return lower(as[string](disk["name"])) == rootDisk }

// pairNICs returns, for each wanted NIC, the actual one in its network or nil; and the others.
func pairNICs(project string, wanted, actual []object) (pairs, others []object) {
	pairs, others = make([]object, len(wanted)), slices.Clone(actual)
	// A short name means the project's own network before one that is shared with it.
	for _, network := range []kind{vmName, networkName} {
		for i, nic := range wanted {
			index := slices.IndexFunc(others, func(other object) bool {
				return network.same(project, nic["network"], other["network"]) || (isSet(nic["bridge"]) && nic["bridge"] == other["bridge"])
			})
			if pairs[i] == nil && index >= 0 {
				pairs[i] = others[index]
				others = slices.Delete(others, index, index+1)
			}
		}
	}
	return pairs, others
}

// hasIPs says whether a NIC has the wanted addresses. A private network assigns the rest.
func hasIPs(wanted, actual object) bool {
	want, have := valueOf(nicFields, wanted, "ips"), as[[]any](valueOf(nicFields, actual, "ips"))
	return want != nil && covers(as[[]any](want), have, equal) && (actual["kind"] == "private" || covers(have, as[[]any](want), equal))
}

// nicChanges is differing for a NIC.
func nicChanges(wanted, actual object, names ...string) object {
	members := differing(nicFields, "", wanted, actual, names...)
	if hasIPs(wanted, actual) {
		delete(members, "ips")
	}
	return members
}
