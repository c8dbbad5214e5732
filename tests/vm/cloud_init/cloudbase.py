"""Cloudbase-Init's own parsers, applied to the files of a seed.

Its services contact metadata addresses, and its plug-ins change the host. So the package is never
installed or imported: only the pure functions that are named here are compiled, out of its wheel.
"""

import ast
import fcntl
import functools
import json
import logging
import posixpath
import re
import subprocess
import sys
import zipfile
from collections import namedtuple
from pathlib import Path
from types import SimpleNamespace

LOCK = Path(__file__).with_name("cloudbase-init.lock")
WHEELS = Path(sys.prefix) / "cloudbase-init"
META_DATA_PARSERS = {
    *("get_instance_id", "get_host_name", "get_public_keys", "get_admin_password"),
    *("get_user_data", "_get_openstack_json_data", "_get_meta_data", "_get_network_data"),
    *("get_network_details_v2", "_parse_dns_data", "_parse_network_data_links"),
    *("_parse_network_data_networks", "_parse_network_data_services"),
}


@functools.cache
def _wheel(name):
    version = re.search(rf"^{name}==(\S+)", LOCK.read_text(), re.M)[1]
    path = WHEELS / f"{name.replace('-', '_')}-{version}-py3-none-any.whl"
    WHEELS.mkdir(exist_ok=True)
    with (WHEELS / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            download = ["download", "--quiet", "--no-deps", "--only-binary", ":all:"]
            command = [sys.executable, "-m", "pip", *download, "-r", LOCK, "-d", WHEELS]
            subprocess.run(command, check=True)
    return path


def _statements(module):
    with zipfile.ZipFile(_wheel("cloudbase-init")) as wheel:
        return ast.parse(wheel.read(f"cloudbaseinit/{module}.py")).body


def _compiled(statements, **names):
    exec(compile(ast.Module(statements, []), "cloudbase-init", "exec"), names)  # noqa: S102
    return SimpleNamespace(**names)


def _functions(statements, names):
    found = [one for one in statements if isinstance(one, ast.FunctionDef) and one.name in names]
    assert len(found) == len(names)
    return found


def _assignments(statements, prefix):
    assignments = (one for one in statements if isinstance(one, ast.Assign))
    return [one for one in assignments if one.targets[0].id.startswith(prefix)]


@functools.cache
def _parser_class():
    sys.path.append(str(_wheel("netaddr")))
    import netaddr

    sys.path.remove(str(_wheel("netaddr")))
    to_cidr = _functions(_statements("utils/network"), {"ip_netmask_to_cidr"})
    source = _statements("metadata/services/baseopenstackservice")
    [parsers] = [one for one in source if isinstance(one, ast.ClassDef)]
    parsers.bases, parsers.body = [], _functions(parsers.body, META_DATA_PARSERS)
    return _compiled(
        [*_assignments(source, "NETWORK_"), parsers],
        json=json,
        posixpath=posixpath,
        LOG=logging.getLogger(__name__),
        base=SimpleNamespace(NotExistingMetadataException=KeyError),
        network_model=_compiled(_statements("models/network"), __name__=__name__),
        network_utils=_compiled(to_cidr, netaddr=netaddr),
    ).BaseOpenStackService


def parse(files):
    """Return the parsers of the ConfigDrive that has *files*, by path."""
    parsers = _parser_class()()
    parsers._get_cache_data = lambda path, decode=False: files[path]
    return parsers


def interpreter_of(user_data):
    """Return the name of the class that would run a script, or None."""

    class Names:
        def __getattr__(self, name):
            return SimpleNamespace(from_data=lambda data: name)

    source = _statements("plugins/common/userdatautils")
    return _compiled(
        [*_assignments(source, ("_Script", "_SCRIPTS")), *_functions(source, {"_get_command"})],
        collections=SimpleNamespace(namedtuple=namedtuple),
        re=re,
        execcmd=Names(),
    )._get_command(user_data)


def cloud_config_keys():
    [table] = _assignments(
        _statements("plugins/common/userdataplugins/cloudconfigplugins/factory"), "PLUGINS"
    )
    return {key for key, _ in ast.literal_eval(table.value.args[0])}
