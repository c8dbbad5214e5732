"""What the tests of VMs ask of the nodes and do there, beside OpenTofu."""

from tests.integrations.opentofu.cluster import NAMES, POOL


def prepare(cluster, *images):
    """Import the images, and create the private networks back and front."""
    for name in images:
        cluster.import_image(name, "--pool", POOL)
    for number, name in enumerate(("back", "front")):
        options = "--subnet", f"10.2{number}.0.0/24", "--encryption", "off", "--no-nat"
        cluster.first.run("network", "create", name, *options)


def show(cluster, name):
    return next(node for node in cluster.nodes if node.process).ask(f"vms/{name}")


def listed(cluster, pattern):
    found = cluster.ask_all(f"cluster/vms?fresh=true&name={pattern}")
    return sorted(one["name"] for one in found["vms"] + found["elsewhere"])


def migrate(cluster, name):
    there = NAMES[NAMES.index(show(cluster, name)["node"]) - 1]
    cluster.first.run("vm", "migrate", name, "--to", there)
    return there


def hardware_of(cluster, name):
    view = show(cluster, name)
    fields = "cpus", "max_cpus", "memory_bytes", "firmware", "secure_boot", "clock"
    return [view[field] for field in fields]
