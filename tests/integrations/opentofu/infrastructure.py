"""Blocks for images, networks, projects and grants, and what their tests ask of the nodes."""

import urllib.error


def resource(address, **attributes):
    """Return a resource's block. The values are HCL, except that `name` defaults to the label."""
    kind, label = address.split(".")
    named = {} if kind == "grant" else {"name": f'"{label}"'}
    lines = "".join(f"  {key} = {value}\n" for key, value in (named | attributes).items())
    return f'resource "novacron_{kind}" "{label}" {{\n{lines}}}\n'


def imports(**ids):
    return "".join(
        f'import {{\n  to = novacron_{to.replace("_", ".", 1)}\n  id = "{id}"\n}}\n'
        for to, id in ids.items()
    )


def assert_imported_unchanged(workspace, configuration, **ids):
    said = workspace.apply(configuration + imports(**ids))
    assert f"{len(ids)} imported, 0 added, 0 changed, 0 destroyed" in said, said


def images(cluster):
    return {one["name"]: one for one in cluster.first.ask("cluster/images")["images"]}


def exists(cluster, path):
    try:
        return bool(cluster.first.ask(path))
    except urllib.error.HTTPError as error:
        error.close()
        if error.code != 404:
            raise
        return False


def trash(cluster):
    return sorted(entry["vm"] for entry in cluster.ask_all("cluster/trash")["entries"])


def create_vm(node, name, *options):
    node.run("vm", "create", name, "--memory", "64M", "--no-start", "--node", node.name, *options)


def trash_vm(node, name):
    node.run("vm", "delete", name, "--trash")
