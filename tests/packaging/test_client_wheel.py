"""The wheel novacron-client, in an environment that has only what the wheel asks for."""

from __future__ import annotations

import ast
import json
import os
import re
import subprocess
import sys
import tomllib
import zipfile
from collections.abc import Callable
from contextlib import closing
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from guest.build import APPEND, build
from novacron.data_directory import DataDirectory
from tests.api.logins.people import PASSWORD
from tests.architecture.tree import ROOT
from tests.cli.conftest import Answers, rest  # noqa: F401
from tests.cli.vm import terminal
from tests.integration.joining_nodes import Machine
from tests.integration.test_logins import call
from tests.vm.launching import nothing_left
from tests.waiting import DEADLINE

HOST_ONLY = (
    *("boot", "stop", "reload", "logs", "join", "identity", "config", "database", "hde", "pki"),
    *("keys", "certificate", "access", "token", "audit verify", "audit show", "audit export"),
    *("cluster init", "cluster join", "node stop-guests"),
)
"""What may say that it needs a host. Some of these also have a form that asks a node."""
NEED_NO_NODE = ("context", "help", "proto", "completion", "logout")
HOST_MODULES = (
    *("database/", "dwcp/hde", "dwcp/block_index", "node/config", "node/identity", "stored"),
    *("security/certificate", "security/pki", "security/rotation", "security/access"),
    *("cluster/join", "cluster/setup", "cluster/stop_guests", "__init__"),
)
"""These import a node's code, late, in functions that only commands of HOST_ONLY call."""
ARGUMENTS = {
    "apply": "site.yaml",
    "context use": "prod",
    "vm create": "x --image debian",
    "vm edit": "x --memory 1G",
    "vm disk limit": "x root --iops 100",
    "vm rebuild": "x --yes",
    "vm firmware": "x --uefi",
    "vm nic edit": "x net0 --anti-spoofing",
    "vm import": "100.conf",
    "vm migrate": "x --to b",
    "network edit": "x --default",
    "project edit": "x --images debian",
    "pool add": "x --shared /mnt/x",
    "site edit": "x --storage 1T",
    "site discard": "x --yes",
    "source edit": "x --generate-key",
    "provider edit": "--label x",
    "directory edit": "--label x",
    "vm exec": "x -- true",
    "vm start": "x",
    "vm stop": "x",
    "vm restart": "x",
    "token create": "x --role viewer",
    "user edit": "x --disable",
    "cluster backup": "new.backup",
    "send": "x b:x",
    "receive": "b:x .",
    **dict.fromkeys(("site test", "backup restore"), "x"),
    **dict.fromkeys(("site protect", "site switch"), "x --to x"),
    "site unprotect": "x --from x",
    **dict.fromkeys(("site promote", "trash purge"), "--all"),
}
"""For the commands that need more than any value for each required argument."""
REFUSED = "refused by the stand-in"

Client = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    built = tmp_path_factory.mktemp("wheel")
    environment = {**os.environ, "BUILD_PYTHON": sys.executable}
    subprocess.run([ROOT / "configs/client/build-wheel", built], env=environment, check=True)
    [found] = built.iterdir()
    return found


@pytest.fixture(scope="module")
def venv(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel, and links to the locked versions of what it requires: tests reach no registry."""
    root = tmp_path_factory.mktemp("venv")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", root], check=True)
    install = f"-m pip --python {root}/bin/python install --quiet --no-index --no-deps --no-compile"
    subprocess.run([sys.executable, *install.split(), wheel], check=True)
    [site] = root.glob("lib/*/site-packages")
    [client] = metadata.distributions(path=[str(site)])
    needed = list(client.requires)
    while needed:
        requirement = Requirement(needed.pop())
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            library = metadata.distribution(requirement.name)
            for name in {file.parts[0] for file in library.files} - {"..", "__pycache__"}:
                if not (site / name).exists():
                    (site / name).symlink_to(library.locate_file(name))
            needed += library.requires or ()
    return root


@pytest.fixture
def client(venv: Path, tmp_path: Path) -> Client:
    """Runs a program of the environment, with no other program on the path."""

    def run(*words: str | Path, program: str = "novacron", stdin: str = "", fails: bool = False):
        environment = {"HOME": str(tmp_path), "LANG": "C.UTF-8", "PATH": str(venv / "bin")}
        environment["NOVACRON_TIMEOUT_FACTOR"] = os.environ["NOVACRON_TIMEOUT_FACTOR"]
        done = subprocess.run(
            [venv / "bin" / program, *words],
            cwd=tmp_path,
            env=environment,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=DEADLINE,
        )
        assert bool(done.returncode) == fails, done.stderr
        return done

    return run


def is_among(command: str, names: tuple[str, ...]) -> bool:
    return any(f"{command} ".startswith(f"{name} ") for name in names)


def test_the_wheel_is_pure_and_asks_for_the_versions_that_the_node_does(wheel: Path) -> None:
    assert wheel.name.endswith("-py3-none-any.whl")
    with zipfile.ZipFile(wheel) as archive:
        kinds = {Path(name).suffix for name in archive.namelist() if name.startswith("novacron/")}
    assert kinds == {".py", ".proto", ""}
    of_node = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    of_client = re.findall(r"(?m)^\w.*", (ROOT / "configs/client/requirements.txt").read_text())
    assert set(of_client) < set(of_node)


def test_every_command_asks_the_cluster_or_says_that_it_needs_a_host(
    client: Client,
    venv: Path,
    rest: Answers,  # noqa: F811
    tmp_path: Path,
) -> None:
    rest.otherwise = (409, {"detail": REFUSED})
    (tmp_path / "x").write_text("ncs_1_secret")
    (tmp_path / "site.yaml").write_text("vms: {web: {image: debian}}")
    (tmp_path / "100.conf").write_text("name: old\ncores: 1\nmemory: 256\nostype: l26\n")
    (venv / "bin/ssh").touch(0o755)  # `vm ssh` looks for it first.
    address = f"http://{rest.address}"
    client("context", "add", "prod", address, "--token-file=x", "--no-check")
    client("context", "use", "prod")
    given = {name: words.split() for name, words in ARGUMENTS.items()}
    given |= {"login": [address], "context add": ["x", address, "--token-file=x", "--no-check"]}
    walk = Path(__file__).with_name("client_walk.py")
    results = json.loads(client("-I", walk, json.dumps(given), program="python").stdout)

    def is_right(command: str, status: int, said: str) -> bool:
        if "needs a host" in said:
            first = f"novacron: `novacron {command}` needs a host"
            return status == 1 and said.startswith(first) and is_among(command, HOST_ONLY)
        if is_among(command, NEED_NO_NODE):
            return status == 0 or "has no login" in said
        if command == "site join":  # Only a real site can write its argument.
            return "cannot use the site token" in said
        return REFUSED in " ".join(said.split())

    assert len(results) > 150
    wrong = [f"{name}: {one}" for name, one in results.items() if not is_right(name, *one)]
    assert not wrong, "\n".join(wrong)


def test_every_late_import_of_the_remote_commands_succeeds(client: Client) -> None:
    """The walk ends each command at its first request, and so misses what it imports after that."""
    statements: set[str] = set()
    for path in (ROOT / "novacron/cli").rglob("*.py"):
        if not str(path.relative_to(ROOT / "novacron/cli")).startswith(HOST_MODULES):
            imports = (
                one
                for function in ast.walk(ast.parse(path.read_text()))
                if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
                for one in ast.walk(function)
                if isinstance(one, ast.Import | ast.ImportFrom)
            )
            statements |= {"import " + ".".join(path.relative_to(ROOT).with_suffix("").parts)}
            statements |= set(map(ast.unparse, imports))
    # What macOS lacks, and the modules of a node use.
    absent = "os.O_PATH, os.O_DIRECT, os.O_TMPFILE, os.fdatasync, os.posix_fallocate, os.setresuid, fcntl.F_OFD_SETLK, socket.SO_PEERCRED, socket.AF_NETLINK, time.CLOCK_BOOTTIME"
    script = [f"import fcntl, os, socket, time, trio; del {absent}", *sorted(statements)]
    client("-Ic", "\n".join(script), program="python")


def test_without_a_cluster_the_client_says_how_to_get_one(client: Client) -> None:
    for line in "vm list", "doctor", "support bundle":
        assert "novacron login ADDRESS" in client(*line.split(), fails=True).stderr
    assert json.loads(client("version", "--json").stdout)["node"] is None


def test_a_day_of_work_on_a_real_node(
    client: Client, venv: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = "openssl req -x509 -subj /CN=a -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout own.key -out own.pem -addext subjectAltName=DNS:localhost"
    subprocess.run(own.split(), cwd=tmp_path, check=True, capture_output=True)
    files = {"api.certificate": f"{tmp_path}/own.pem", "api.certificate_key": f"{tmp_path}/own.key"}
    node = Machine(tmp_path / "host", "a", **files)
    kernel, initrd = build(print)
    with nothing_left(DataDirectory(node.data)):
        try:
            node.run("pki", "init")
            node.start()
            admin = (node.data / "secrets/admin.token").read_text().strip()
            call(node, "POST /users", admin, name="ada", role="admin", password=PASSWORD)
            by_name = f"localhost:{node.ports['api']}"
            client("login", f"https://{by_name}", "--ca-file=own.pem", "--user=ada", stdin=PASSWORD)
            [_, context] = json.loads(client("context", "list", "--json").stdout)["contexts"]
            assert context["nodes"][0]["addresses"] == [node.rest, by_name]
            boot = f"--kernel={kernel}", f"--initrd={initrd}", f"--append={APPEND}"
            client("vm", "create", "web", "--memory=256M", *boot)

            with (tmp_path / "disk.raw").open("wb") as disk:
                disk.write(bytes(range(256)) * 16)
                disk.truncate(2**22)
            client("image", "import", "disk.raw", "--name=tiny", "--kind=disk")
            (tmp_path / "seed").write_text("#cloud-config\nhostname: db\n")
            client("vm", "create", "db", "--image=tiny", "--user-data=seed", "--no-start")
            client("vm", "export", "db", "db.tar")
            client("vm", "import", "db.tar", "--name=copy")
            (tmp_path / "site.yaml").write_text("vms: {app: {image: tiny, state: stopped}}")
            assert "created VM app" in client("apply", "site.yaml").stdout
            assert "image:" in client("vm", "show", "app", "--yaml").stdout

            (tmp_path / "host/vault").mkdir()
            (tmp_path / "password").write_text(PASSWORD)
            vault = "vault", tmp_path / "host/vault", "--password-file=password"
            client("backup", "target", "add", *vault)
            client("backup", "create", "db")
            client("backup", "restore", "db", "--name=restored")
            listed = json.loads(client("vm", "list", "--json").stdout)["vms"]
            assert {vm["name"] for vm in listed} == {"web", "db", "copy", "app", "restored"}

            command = ["env", "-i", f"HOME={tmp_path}", "LANG=C.UTF-8", f"{venv}/bin/novacron"]
            monkeypatch.setattr(terminal, "COMMAND", command)
            with closing(terminal.Terminal("vm", "console", "web")) as console:
                console.until(b"NovaCron guest ready")
                console.type(b"\recho $((6 * 7))\r")
                console.until(b"\n42\r")
        finally:
            node.kill()
