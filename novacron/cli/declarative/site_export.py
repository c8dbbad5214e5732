"""A paired site's grants and protections as a file: what ``site show --yaml`` prints."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.cli.declarative import keys
from novacron.cli.declarative.relative_names import RelativeNames, is_own
from novacron.cli.declarative.vm_state import dump
from novacron.orchestration.sites.protection.records import RETURN_PREFIX
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of

if TYPE_CHECKING:
    from novacron import responses

NEVER_IN_A_FILE = (
    "# Without the pairing itself and its addresses, which `site add` and `site join` set.\n"
)


def format_site(site: responses.Site, status: responses.SiteOverview, project: str) -> str:
    """Return a file that changes nothing. It is for *project*, or else for ``default``."""
    names = RelativeNames(project or DEFAULT_PROJECT)
    protections, remarks = {}, []
    for stored in status["protections"]:
        one = names.protection(stored)
        if one["name"].startswith(RETURN_PREFIX):
            why = "the site makes and removes by itself"
        elif not (one["vms"] or one["tags"]):
            why = "names only deleted VMs"
        elif not is_own(one["name"]):
            why = f"is printed with --project {project_of(stored['name'])}"
        else:
            protections[one["name"]] = keys.written(keys.PROTECTION, one)
            continue
        remarks.append(f"# Without protection {stored['name']}, which {why}.\n")
    document = {"project": project} if project else {}
    grants = {site["name"]: keys.written(keys.GRANT, site["grants"])}
    return (
        "".join(remarks)
        + dump({**document, "sites": grants, "protections": protections})
        + NEVER_IN_A_FILE
    )
