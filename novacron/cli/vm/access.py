"""``novacron vm console``, ``screen``, ``ssh``, ``port`` and ``exec``."""

from __future__ import annotations

import argparse
import math
import os
import shlex
import shutil
import sys
import time
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from novacron import locales, rights
from novacron.cli.actions import add_node_action, part
from novacron.cli.client import CHANGE_DEADLINE, NodeClient, NodeLacksError, client_for
from novacron.cli.context_file import LOCAL
from novacron.cli.follower import Follower
from novacron.cli.output.failure import print_error
from novacron.cli.output.raw import check_output_is_open, write_fully
from novacron.cli.output.tables import as_json, cell
from novacron.cli.stored import ArgumentError, Subparsers, duration
from novacron.cli.streams import StreamBrokenError, run
from novacron.errors import ApiError, NovaCronError
from novacron.standard_streams import give_up_output

_KNOWN_HOSTS = "~/.ssh/known_hosts_novacron"
_LOG = 1024 * 1024
_MOMENT = 0.5
_NOT_RUN = 125
"""Exit status of ``exec`` where there is none of the command's; Docker's."""


def register(actions: Subparsers) -> None:
    console = add_node_action(
        actions,
        "console",
        open_console,
        "the serial console of a virtual machine",
        "Open the serial console of a virtual machine in this terminal. Ctrl-] leaves it; the machine\n"
        "runs on. Several people see the same console. Enter brings up a prompt. When the node restarts, it\n"
        "is opened again.",
        [
            ("novacron vm console web", "log in without a network"),
            ("novacron vm console web --log", "what it has shown, and no more"),
        ],
    )
    console.add_argument("name", metavar="NAME", help="the machine")
    console.add_argument(
        "--log", action="store_true", help="print what the console has shown, and leave"
    )

    screen = add_node_action(
        actions,
        "screen",
        open_screen,
        "the screen of a virtual machine, for a VNC viewer",
        "Open a port on this machine that shows the screen of a virtual machine to a VNC viewer, until\n"
        "Ctrl-C. Whoever can log in to this machine can connect to it.",
        [("novacron vm screen box", "then: vncviewer 127.0.0.1:5900")],
    )
    screen.add_argument("name", metavar="NAME", help="the machine")
    screen.add_argument(
        "--port",
        type=_port,
        metavar="PORT",
        help="port to open (default: the first free from 5900)",
    )

    ssh = add_node_action(
        actions,
        "ssh",
        run_ssh,
        "log in to a virtual machine by ssh",
        "Run this machine's ssh with a connection through the node: the guest needs no published port,\n"
        "and no address that this machine can reach. What follows NAME is for ssh. Host keys are kept\n"
        f"for each machine in {_KNOWN_HOSTS}, so that a new machine may have an old name.",
        [
            ("novacron vm ssh web", "a shell"),
            ("novacron vm ssh web --user root uname -a", "one command"),
            ("novacron vm ssh web -L 5432:localhost:5432 -N", "a tunnel"),
        ],
        {"0": "that of ssh: the command's own, or 255 when there is no connection"},
    )
    ssh.add_argument(
        "-l",
        "--user",
        metavar="USER",
        help="who to log in as (default: whom the image is made for)",
    )
    ssh.add_argument("name", metavar="[USER@]NAME", help="the machine")
    ssh.add_argument(
        "arguments", nargs=argparse.REMAINDER, metavar="ARGUMENT", help="options and command of ssh"
    )
    ssh.set_defaults(parser=ssh)

    port = add_node_action(
        actions,
        "port",
        connect_port,
        "connect to a port of a virtual machine",
        "Connect standard input and output to a TCP port of a guest. Programs that take a proxy\n"
        "command reach the guest so. It fails unless the guest ends the connection, with no input left.",
        [
            ("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | novacron vm port web 80", "ask its web server"),
            ("rsync -e 'novacron vm ssh' FILE web:", "files by rsync"),
        ],
    )
    port.add_argument("name", metavar="NAME", help="the machine")
    port.add_argument("port", type=_port, metavar="PORT", help="the guest's port")

    execute = add_node_action(
        actions,
        "exec",
        run_command,
        "run a command in a virtual machine",
        "Run a command in a virtual machine as root, without a network: its guest agent does it.\n"
        "Standard input is passed on when it is no terminal. For a shell: `novacron vm ssh`.",
        [
            ("novacron vm exec web -- systemctl status nginx", "its output and its exit status"),
            ("novacron vm exec web -- sh -c 'df -h | tail -n +2'", "with a shell"),
        ],
        {
            "0": "that of the command, or:",
            "1": "",
            str(_NOT_RUN): "it was not run, or its end is unknown; standard error says why",
        },
    )
    execute.add_argument(
        "-t",
        "--timeout",
        type=duration,
        default=60.0,
        metavar="TIME",
        help="how long it may take: 90s, 10m (default: 60s)",
    )
    execute.add_argument(
        "-n", "--no-input", action="store_true", help="pass nothing on, for loops that read a list"
    )
    execute.add_argument("name", metavar="NAME", help="the machine")
    execute.add_argument(
        "arguments",
        nargs=argparse.REMAINDER,
        metavar="COMMAND",
        help="the program, and its arguments",
    )
    execute.set_defaults(parser=execute)


def _port(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= 65535:
        raise argparse.ArgumentTypeError(f"{text!r} is no port; they go from 1 to 65535")
    return int(text)


def _say(text: str) -> None:
    print(f"novacron: {cell(text)}", file=sys.stderr)


def open_console(args: argparse.Namespace) -> int:
    follower = Follower(args, _say)
    if args.log:
        answer = follower.client.get(f"vms/{part(args.name)}/log?bytes={_LOG}", "")
        if args.json:
            print(as_json(answer))
        else:
            _print_log(answer["text"])
        return 0
    vm = follower.first(lambda: follower.client.get(f"vms/{part(args.name)}", ""))
    from novacron.cli.vm.console import Transcript, show_console

    name, path, person = cell(vm["name"]), f"vms/{part(vm['id'])}", sys.stdin.isatty()
    seen = Transcript()

    def session() -> int | None:
        return run(show_console, follower.client, f"{path}/console", name, seen)

    def state() -> Any:
        try:
            return follower.get(path)
        except NodeLacksError:
            return {"state": "deleted"}

    # A script cannot know which of its input arrived before a cut, nor what output it missed.
    while (status := follower.reopening(session, math.inf if person else 0)) is None:
        # QEMU has ended. The node knows why a moment later.
        time.sleep(_MOMENT)
        now = state()
        runs = now["state"] in ("running", "paused", "unresponsive")
        migrated = runs and now.get("node") != vm.get("node")
        if runs and person:
            # Unless it migrated, this is another boot: all of its output is new.
            vm, seen = now, seen if migrated else Transcript()
            continue
        if migrated or now["state"] == "unknown":
            raise StreamBrokenError(
                f"lost the console of {name}",
                why="the VM has migrated" if runs else "the VM's node does not answer",
                remedy=f"`novacron vm console {name} --log` shows its last output",
            )
        print(f"novacron: the console of {name} was closed; it may have stopped", file=sys.stderr)
        return 0
    return status


def _print_log(text: str) -> None:
    """As it is into a pipe; to a terminal without what would steer it."""
    if sys.stdout.isatty():
        import re

        text = re.sub(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)?|.)", "", text)
        text = "".join(
            one for one in text.replace("\r\n", "\n") if one.isprintable() or one in "\n\t"
        )
    print(text, end="" if text.endswith("\n") else "\n")


def open_screen(args: argparse.Namespace) -> int:
    client = client_for(args)
    vm = client.get(f"vms/{part(args.name)}", "")
    name = cell(vm["name"])
    if vm["display"] == "none":
        raise ArgumentError(
            f"cannot show the screen of {name}",
            why="it has none",
            remedy=f"give it one with `novacron vm edit {name} --display vnc` and restart it; "
            f"`novacron vm console {name}` needs none",
        )

    async def serve() -> None:
        from novacron.cli.vm.relays import open_listeners, serve_screen

        try:
            listeners = await open_listeners(args.port)
        except OSError as exc:
            raise ArgumentError(
                f"cannot open port {args.port or '5900 to 5999'} on this machine",
                why=exc.strerror or str(exc),
                remedy="name a free one with --port",
            ) from exc
        port = listeners[0].socket.getsockname()[1]
        if args.json:
            print(as_json({"host": "127.0.0.1", "port": port}), flush=True)
        else:
            print(
                f"the screen of {name} is at 127.0.0.1:{port}, for example: vncviewer 127.0.0.1:{port}\n"
                "Ctrl-C closes it",
                flush=True,
            )
        await serve_screen(
            client, f"vms/{part(vm['id'])}/screen", f"the screen of {name}", listeners
        )

    run(serve)
    return 0


def connect_port(args: argparse.Namespace) -> int:
    from novacron.cli.vm.relays import relay_standard

    check_output_is_open()
    path, what = f"vms/{part(args.name)}/port/{args.port}", f"port {args.port} of {cell(args.name)}"
    follower = Follower(args, _say)
    # A TCP connection cannot be resumed: only its opening is waited for.
    follower.reopening(lambda: run(relay_standard, follower.client, path, what), 0)
    return 0


def _user_and_vm(client: NodeClient, given: str) -> tuple[str, Any]:
    """Reads [USER@]NAME[@NODE]. With one @ it is USER@NAME, unless there is no VM but a node of that name."""
    first, at, rest = given.partition("@")
    user, name = (first, rest) if at else ("", first)
    try:
        return user, client.get(f"vms/{part(name)}", "")
    except ApiError:
        if not user or not any(node["name"] == name for node in client.get("nodes")["nodes"]):
            raise
    return "", client.get(f"vms/{part(given)}", "")


def run_ssh(args: argparse.Namespace) -> int:
    arguments = _rest(args, short=False)
    if shutil.which("ssh") is None:
        raise ArgumentError(
            "cannot run ssh",
            why="it is not installed",
            remedy="install it, on Debian and Ubuntu with: apt install openssh-client",
        )
    user, vm = _user_and_vm(client_for(args), args.name)
    proxy = [sys.executable, "-m", "novacron", "vm", "port", vm["id"], "22", *node_arguments(args)]
    options = {
        "ProxyCommand": shlex.join(proxy).replace("%", "%%"),
        # By the machine's id: one that is made anew has other keys, and may have the same name.
        "HostKeyAlias": f"novacron-{vm['id']}",
        "UserKnownHostsFile": _KNOWN_HOSTS,
        "StrictHostKeyChecking": "accept-new",
        "ControlPath": "none",
        "LogLevel": "ERROR",
        "User": user or args.user or login_of(vm),
    }
    command = ["ssh", *(word for pair in options.items() for word in ("-o", "=".join(pair)))]
    sys.stdout.flush()
    os.execvp("ssh", [*command, *_identities_behind_sudo(), vm["name"], *arguments])


_SSH_KEYS = ("id_ed25519", "id_ecdsa", "id_rsa", "id_ed25519_sk", "id_ecdsa_sk")


def _identities_behind_sudo() -> list[str]:
    """Options that offer the keys of the person behind sudo, since `sudo novacron vm create --ssh-key
    ~/.ssh/…` installed one of those. Naming any key turns ssh's defaults off, so root's follow."""
    person = os.environ.get("SUDO_USER")
    if not person or rights.caller_uid() != 0:
        return []
    keys = (
        os.path.expanduser(f"~{user}/.ssh/{name}") for user in (person, "") for name in _SSH_KEYS
    )
    return [word for key in dict.fromkeys(keys) if os.path.isfile(key) for word in ("-i", key)]


_LOGINS = ("debian", "ubuntu", "fedora", "rocky", "arch", "alpine", "opensuse", "freebsd")
"""Distributions whose images have a user of the distribution's name."""
_OTHER_LOGINS = {
    "almalinux": "almalinux",
    "alma": "almalinux",
    "centos": "cloud-user",
    "rhel": "cloud-user",
}


def login_of(vm: Mapping[str, Any]) -> str:
    """Whom cloud-init gives the keys to, by the name of the image: each distribution has its own."""
    image = str(vm.get("image") or "").lower()
    for name, user in (*_OTHER_LOGINS.items(), *((one, one) for one in _LOGINS)):
        if name in image:
            return user
    return "root"


def _rest(args: argparse.Namespace, *, short: bool) -> list[str]:
    """Parse our own options after the machine's name, and return the other words.

    Args:
      short: Also those of one letter; ssh has its own.
    """
    parser = argparse.ArgumentParser(prog=args.parser.prog, add_help=False)
    for action in args.parser._actions:
        if action.option_strings:
            parser._add_action(action)
    known = parser._option_string_actions
    rest: list[str] = args.arguments
    ours: list[str] = []
    while rest and rest[0] != "--" and rest[0].startswith("-" if short else "--"):
        flag = known.get(rest[0].partition("=")[0])
        length = 1 if flag is None or flag.nargs == 0 or "=" in rest[0] else 2
        ours, rest = ours + rest[:length], rest[length:]
    if "--help" in ours:
        args.parser.print_help()
        raise SystemExit(0)
    parser.parse_args(ours, namespace=args)
    return rest[1:] if rest[:1] == ["--"] else rest


def node_arguments(args: argparse.Namespace) -> list[str]:
    """The options that make another command ask the same node as the same caller."""
    found: list[str] = []
    for option in ("address", "token_file", "ca_file", "data_dir"):
        if value := getattr(args, option):
            path = option != "address"
            shown = str(Path(value).expanduser().absolute()) if path else value
            found += [f"--{option.replace('_', '-')}", shown]
    if args.context and (args.context != LOCAL or not (args.address or args.data_dir)):
        found += ["--context", args.context]
    for file in args.config:
        found += ["--config", str(Path(file).absolute())]
    for override in args.settings:
        found += ["--set", f"{override.key}={override.value}"]
    return found


def run_command(args: argparse.Namespace) -> int:
    command: Sequence[str] = _rest(args, short=True)
    body: dict[str, Any] = {"timeout": args.timeout}
    if not args.json:
        body["encoding"] = "base64"
    try:
        if not command:
            raise ArgumentError(
                f"cannot run a command in {args.name}",
                why="none is given",
                remedy=f"write it behind the name: novacron vm exec {args.name} -- uname -a",
            )
        try:
            body["command"] = [locales.typed_text(word) for word in command]
        except ValueError as exc:
            raise ArgumentError(
                f"cannot run the command in {args.name}",
                why=str(exc),
                remedy="pass such bytes on standard input",
            ) from None
        if not args.no_input and not sys.stdin.isatty():
            body["input"] = _text() if args.json else b64encode(sys.stdin.buffer.read()).decode()
        answer = client_for(args).post(
            f"vms/{part(args.name)}/exec", body, deadline=args.timeout + CHANGE_DEADLINE
        )
    except (ApiError, ArgumentError) as error:
        too_large = error.key == "api.max_request_bytes" and body.get("input")
        print_error(_input_too_large(args.name, error) if too_large else error)
        return _NOT_RUN
    # A reader that leaves (`| head`) must not hide the command's errors and status.
    try:
        if args.json:
            print(as_json(answer))
        else:
            write_fully(sys.stdout.buffer, b64decode(answer["stdout"]))
        sys.stdout.flush()
    except BrokenPipeError:
        give_up_output()
    if not args.json:
        with suppress(BrokenPipeError):
            write_fully(sys.stderr.buffer, b64decode(answer["stderr"]))
            sys.stderr.flush()
    if answer["truncated"]:
        # Only a node of an earlier release returns part of an output.
        print("novacron: the output is incomplete: the node truncated it", file=sys.stderr)
        return _NOT_RUN
    status: int = answer["exit_code"]
    return status


def _input_too_large(name: str, refusal: NovaCronError) -> ArgumentError:
    return ArgumentError(
        "standard input is too large",
        why=f"it is sent in one request, where base64 makes it a third larger, and {refusal.why}",
        remedy=f"use `novacron vm ssh {name}`, or raise the node's limit",
        key=refusal.key,
    )


def _text() -> str:
    try:
        return sys.stdin.buffer.read().decode()
    except UnicodeDecodeError as exc:
        raise ArgumentError(
            "cannot pass standard input on",
            why="it is no text in UTF-8",
            remedy="leave --json out",
        ) from exc
