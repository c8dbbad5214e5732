package vms

import (
	"context"
	"strings"

	"novacron.internal/provider/internal/infrastructure"
)

// fromImage are the attributes that an image from a VM decides, and that otherwise have a default
// here. The node always chooses the rest of an image's hardware.
var fromImage = []string{"cpus", "memory", "max_cpus", "max_memory", "secure_boot", "hyperv", "clock"}

// imageMayGiveHardware is also true if that cannot be known: the node's choice is right for any image.
func (j *judge) imageMayGiveHardware(ctx context.Context, plan object) bool {
	if isUnknown(j.config["image"]) {
		return true
	}
	reference := strings.TrimSpace(as[string](j.config["image"]))
	if reference == "" || strings.Contains(reference, "/") {
		return false
	}
	if j.client == nil {
		return true
	}
	has, err := infrastructure.HasHardware(ctx, j.client, j.run, lower(as[string](plan["project"])), reference)
	return has || err != nil
}

func leaveToImage(plan, config object) {
	for _, name := range fromImage {
		if config[name] == nil {
			plan[name] = unknown
		}
	}
}

// adoptFromImage keeps later plans from putting the usual defaults in place of the image's.
func (m *memo) adoptFromImage(plan, state, config object) {
	usual := planVM(config, state, &memo{})
	for _, name := range fromImage {
		if isUnknown(plan[name]) && config[name] == nil && !equal(usual[name], state[name]) {
			m.Adopted = append(m.Adopted, name)
		}
	}
}
