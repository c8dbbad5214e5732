package vms

import (
	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
)

// passwordName is no field, so that no plan, state, comparison or fingerprint has the password.
const passwordName = "password"

func withPasswordAttribute(all map[string]schema.Attribute) map[string]schema.Attribute {
	all[passwordName] = schema.StringAttribute{
		Optional: true, Sensitive: true, WriteOnly: true,
		Description: "For a Windows image: the password that Cloudbase-Init gives its user. It is sent only to create or rebuild the VM, and is in no plan or state. Needs OpenTofu or Terraform 1.11.",
	}
	return all
}

// passwordOf returns the password of a configuration: a string, nil, or an unknown value.
func passwordOf(config tftypes.Value) any {
	return as[object](toPlain(config))[passwordName]
}

// addPassword adds a password, if there is one, to the members of a request, if there is one.
func addPassword(members object, password any) object {
	if members != nil && as[string](password) != "" {
		members[passwordName] = password
	}
	return members
}

// validatePassword refuses in the plan what the node would refuse only after a replacement has begun.
func validatePassword(found *diag.Diagnostics, password any, config object) {
	if password == nil || password == "" {
		return
	}
	if os := config["os"]; !isUnknown(os) && lower(as[string](os)) != "windows" {
		invalid(found, path.Root(passwordName), `only a Windows guest reads a password from its seed; set os = "windows"`)
	} else if config["image"] == nil {
		invalid(found, path.Root(passwordName), "only Cloudbase-Init in a disk image reads the password; set image")
	}
}
