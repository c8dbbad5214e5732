"""Keeps a file from creating an empty twin of a VM that has another name now."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.cli.declarative.cluster import Cluster, View
from novacron.cli.declarative.site import Site


def check_former_names(
    site: Site, cluster: Cluster, recreated: Sequence[str]
) -> dict[str, list[str]]:
    """Report the file's own VMs that it lists under a former name, and --prune would delete.

    Any other VM that once had the name of a new one gets a note, which is returned by that name.
    """
    new = site.vms.keys() - cluster.vms.keys()
    new -= {cluster.meant_name(name).lower() for name in recreated}
    if not new:
        return {}
    known: dict[str | None, View] = {vm["id"]: vm for vms in cluster.vms.values() for vm in vms}
    for away in cluster.site_status["away"]:
        known[away["id"]] = {**away, "name": cluster.names.of(away["name"])}
        new.discard(cluster.names.of(away["name"]).lower())
    notes: dict[str, list[str]] = {}
    for former in cluster.former_names or ():
        name, present = cluster.names.of(former["name"]), cluster.names.of(former["vm"] or "")
        if name not in new or present.lower() in site.vms:
            continue
        if former["vm"] is None:
            notes.setdefault(name, []).append(f"an earlier {name} has moved to another project")
        elif site.has_created(known.get(former["vm_id"], {})):
            site.report(
                site.vms[name].line,
                f"VM {name} was renamed to {present}; use that name here, or make a new, empty one with `--recreate {name}`",
            )
        else:
            notes.setdefault(name, []).append(f"an earlier {name} now exists as {present}")
    return notes
