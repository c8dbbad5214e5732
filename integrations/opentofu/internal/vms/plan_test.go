package vms

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-framework/diag"

	"novacron.internal/provider/internal/api"
)

func with(base, changes object) object {
	merged := maps.Clone(base)
	maps.Copy(merged, changes)
	return merged
}

// created returns the state of a VM with that configuration, as far as a plan can tell.
func created(config object) object {
	return as[object](resolved(resolvedOrigins(planVM(config, nil, &memo{})), object{"project": "shop", "addresses": none}))
}

var web = object{"name": "web", "image": "debian", "disk": none, "nic": none}

func TestSpellings(t *testing.T) {
	v3 := "Westmere,+avx,+avx2,+bmi1,+bmi2,+f16c,+fma,+abm,+movbe,+xsave,+pcid,xsaveopt=on"
	key := "AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"
	putty := "---- BEGIN SSH2 PUBLIC KEY ----\r\nComment: \"ada\"\r\n" + key[:40] + "\r\n" + key[40:] + "\r\n---- END SSH2 PUBLIC KEY ----\r\n"
	for _, c := range []struct {
		kind           kind
		wanted, actual any
		same           bool
	}{
		{cpuModel, "auto", v3, true},
		{cpuModel, "X86_64-v3", v3, true},
		{cpuModel, "x86-64-v2", v3, false},
		{cpuModel, "x86-64-v4", v3, false},
		{cpuModel, "auto", "host", false},
		{cpuModel, "haswell,+PCID", "Haswell,+pcid", true},
		{cpuModel, "Haswell", "Haswell,+pcid", false},
		{cpuModel, "Haswell,-pcid", "Haswell,+pcid", false},
		{imageName, "debian/13", "debian-13", true},
		{imageName, "debian", "", false},
		{trunk, "21-29; 10, 20", "10,20-29", true},
		{trunk, "all", "1-4094", true},
		{trunk, "10", "10-11", false},
		{publishedPort, "8080:80", "127.0.0.1:8080:80/tcp", true},
		{publishedPort, "[0::0]:53:53/UDP", "[::]:53:53/udp", true},
		{firewallRule, "allow 80/tcp from Web", "allow tcp:80 from shop_web", true},
		{firewallRule, "allow tcp from web", "allow tcp from web (gone)", false},
		{firewallRule, "allow tcp from web", "allow tcp from network:web", false},
		{firewallRule, "deny any to 10.0.0.1", "deny any from 10.0.0.1", false},
		{diskSize, "1.5M", "2M", true},
		{sshKeys, []any{putty}, []any{"ssh-ed25519 " + key + " ada"}, true},
		{sshKeys, []any{"ssh-ed25519 " + key + "\nssh-ed25519 " + key + "x\n"}, []any{"ssh-ed25519 " + key}, false},
		{sshKeys, []any{"restrict ssh-ed25519 " + key}, []any{"ssh-ed25519 " + key}, false},
		{isoList, []any{"a", "None"}, []any{"A"}, true},
	} {
		if c.kind.same("shop", c.wanted, c.actual) != c.same {
			t.Errorf("%v and %v: expected same = %v", c.wanted, c.actual, c.same)
		}
	}
}

func TestEachSettingFitsTheRequests(t *testing.T) {
	withMembers(api.VmCreateParams{}, createRequest(created(web)))
	for _, f := range settings {
		if value := f.kind.value(f.kind.write(f.standard)); !equal(value, f.standard) {
			t.Errorf("%s: the default %v is read back as %v", f.name, f.standard, value)
		}
		if !f.fixed && !strings.Contains(strings.Join(firmwareSettings, " "), f.name) {
			withMembers(api.VmEditParams{}, object{f.api: f.standard})
		}
	}
}

func TestOnlyAVMThatIsWholeStartsAtOnce(t *testing.T) {
	for name, changes := range map[string]object{
		"":         {"disk": []any{object{"name": "root", "size": "2G"}}},
		"disk":     {"disk": []any{object{"name": "data", "size": "2G"}}},
		"limit":    {"disk": []any{object{"name": "root", "limit_iops": int64(5)}}},
		"firewall": {"firewall": object{}},
		"drive":    {"isos": []any{"none", "tools"}},
	} {
		if starts := createRequest(created(with(web, changes)))["start"]; starts != (name == "") {
			t.Errorf("%q: start is %v", name, starts)
		}
	}
}

func TestDefaultsFollowTheOS(t *testing.T) {
	config := with(web, object{"os": "windows"})
	state := created(config)
	if state["cpus"] != int64(2) || state["memory"] != "4G" || state["secure_boot"] != true {
		t.Errorf("a Windows VM gets %v", state)
	}
	if plan := planVM(config, state, &memo{}); !equal(plan, state) {
		t.Errorf("the next plan is %v", plan)
	}
	if plan := planVM(with(web, object{"os": unknown}), nil, &memo{}); isKnown(plan["cpus"]) {
		t.Errorf("with an unknown OS, cpus is %v", plan["cpus"])
	}
}

func TestUnknownBlocksPassThePlan(t *testing.T) {
	state := created(with(web, object{"protect": true, "disk": []any{object{"name": "data", "size": "1G"}}}))
	for _, blocks := range []object{
		{"disk": unknown, "nic": unknown, "firewall": unknown},
		{"disk": []any{object{"name": unknown}}, "nic": []any{object{"network": unknown}}, "firewall": object{"rules": []any{unknown}}},
	} {
		var found diag.Diagnostics
		plan := planVM(with(with(web, blocks), object{"protect": true}), state, &memo{})
		if checkChange(&found, plan, state, &memo{}); found.HasError() || isKnown(plan["nic"]) || isKnown(plan["disk"]) {
			t.Errorf("%v: %v", plan, found)
		}
	}
}

func TestAFullNameDecidesByWhatAShortOneHasMeant(t *testing.T) {
	mac := "52:54:00:00:00:01"
	state := created(with(web, object{"nic": []any{object{"network": "lan", "mac": mac}}}))
	shared := &memo{Shared: map[string]string{"image": "base_debian", mac: "base_lan"}}
	for project, isSame := range map[string]bool{"base": true, "shop": false} {
		plan := planVM(with(web, object{"image": project + "_debian", "nic": []any{object{"network": project + "_lan"}}}), state, shared)
		if equal(plan["image"], state["image"]) != isSame || equal(plan["nic"], state["nic"]) != isSame {
			t.Errorf("%s: %v and %v", project, plan["image"], plan["nic"])
		}
	}
}

func TestAnISOOrARuleSwitchesBetweenNamesakes(t *testing.T) {
	config := func(prefix string) object {
		return with(web, object{"isos": []any{prefix + "tools"}, "firewall": object{"rules": []any{"allow tcp from network:" + prefix + "lan"}}})
	}
	state := created(config(""))
	shared := &memo{ISOs: []any{"base_tools"}, Rules: []any{"allow tcp from network:base_lan"}}
	for prefix, isSame := range map[string]bool{"": true, "shop_": false} {
		plan := planVM(config(prefix), state, shared)
		if equal(plan["isos"], state["isos"]) != isSame || equal(plan["firewall"], state["firewall"]) != isSame {
			t.Errorf("%q: %v and %v", prefix, plan["isos"], plan["firewall"])
		}
	}
}

func TestARunningGuestGetsNoNICBeforeItsRules(t *testing.T) {
	user, back := object{"network": "user", "kind": "user"}, object{"network": "back", "kind": "private"}
	for _, c := range []struct {
		has, gets []any
		implied   string
		refused   bool
	}{
		{has: []any{user}, gets: []any{user, back}, refused: true},
		{has: none, implied: "user", gets: []any{back}, refused: true},
		{has: []any{back}, gets: []any{object{"network": "front"}}, refused: true},
		{has: []any{back}, gets: []any{back, object{"network": "front"}}},
		{has: none, implied: "back", gets: []any{back}},
	} {
		var found diag.Diagnostics
		state, memo := with(created(web), object{"nic": c.has}), &memo{ImpliedNetwork: c.implied}
		plan := planVM(with(web, object{"nic": c.gets, "firewall": object{"rules": []any{"allow tcp:22"}}}), state, memo)
		if checkChange(&found, plan, state, memo); found.HasError() != c.refused {
			t.Errorf("%v: %v", c, found)
		}
	}
}

func TestABlockKeepsItsSpellingOnlyAtItsPosition(t *testing.T) {
	state := created(with(web, object{"disk": []any{object{"name": "root", "size": "1M"}}}))
	root, data := object{"name": "root", "size": "1024K"}, object{"name": "data", "size": "2M"}
	for size, disks := range map[string][]any{"1M": {root, data}, "1024K": {data, root}} {
		plan := planVM(with(web, object{"disk": disks}), state, &memo{})
		if planned := findDisk(plan["disk"], "root")["size"]; planned != size {
			t.Errorf("%v: the size of root is %v, not %s", disks, planned, size)
		}
	}
}

func TestAVMHasUpToTenNICs(t *testing.T) {
	var nics []any
	for count := 1; count <= 11; count++ {
		nics = append(nics, object{"network": fmt.Sprint("lan-", count)})
		var found diag.Diagnostics
		if validateNICs(&found, object{"nic": nics}); found.HasError() != (count > 10) {
			t.Errorf("%d NICs: %v", count, found)
		}
	}
}

func TestANICWithAKeptAddressMakesWayForItsSuccessor(t *testing.T) {
	mac := "52:54:00:00:00:01"
	for _, address := range []*string{nil, new("00:12.0")} {
		c := &change{remote: &remote{}, plan: object{"nic": []any{object{"network": "front"}}}}
		c.view.Nics = []api.NicView{{MAC: mac, KeptAddress: address}}
		if first := c.mustMakeWay([]object{nil}, []object{{"name": "net0", "mac": mac}}); first != (address != nil) {
			t.Errorf("with the address %v, the old NIC goes first: %v", address, first)
		}
	}
}
