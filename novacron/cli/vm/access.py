"""``novacron vm console``, ``screen``, ``ssh``, ``port`` and ``exec``."""

from __future__ import annotations

import argparse
import math
import os
import re
import shlex
import shutil
import sys
import time
from base64 import b64decode, b64encode
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron.cli.calls import quote_segment
from novacron.cli.client import WRITE_TIMEOUT_SECONDS, NodeClient, ResourceMissingError, client_for
from novacron.cli.command import Command
from novacron.cli.context_file import LOCAL
from novacron.cli.current_project import project_option
from novacron.cli.follower import RetryingClient
from novacron.cli.options import argument, flag, option
from novacron.cli.output.failure import print_error
from novacron.cli.output.raw import check_output_is_open, write_fully
from novacron.cli.output.result import print_result, prints_json
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError, parse_duration
from novacron.cli.streams import StreamBrokenError, run
from novacron.cli.vm.arguments import VM, fetch_vm
from novacron.errors import ApiError, NovaCronError
from novacron.parsing.project_names import short_name
from novacron.system import locales, rights
from novacron.system.standard_streams import discard_stdout

if TYPE_CHECKING:
    from novacron import responses

_KNOWN_HOSTS = "~/.ssh/known_hosts_novacron"
_LOG_BYTES = 1024 * 1024
_SETTLE_SECONDS = 0.5
_EXIT_NOT_RUN = 125  # The status of `exec` when the command's own is unknown, as in Docker.


def _parse_port_number(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= 65535:
        raise argparse.ArgumentTypeError(f"invalid port {text!r}: expected 1 to 65535")
    return int(text)


def _print_notice_to_stderr(text: str) -> None:
    print(f"novacron: {cell(text)}", file=sys.stderr)


def attach_serial_console(args: argparse.Namespace) -> int:
    follower = RetryingClient(args, _print_notice_to_stderr)
    if args.log:
        log: responses.ConsoleLog = follower.client.get(
            f"vms/{quote_segment(args.name)}/log?bytes={_LOG_BYTES}", ""
        )
        return print_result(args, log, lambda: _format_log(log["text"]))
    vm = follower.first_call(lambda: fetch_vm(follower.client, args.name))
    from novacron.cli.vm.console import ConsoleTranscript, show_console

    name, path, interactive = cell(vm["name"]), f"vms/{quote_segment(vm['id'])}", sys.stdin.isatty()
    seen = ConsoleTranscript()

    def run_console_session() -> int | None:
        return run(show_console, follower.client, f"{path}/console", name, seen)

    # A script cannot know what input or output a disconnect lost, so it does not reconnect.
    while (
        status := follower.retry_stream(run_console_session, math.inf if interactive else 0)
    ) is None:
        # QEMU has exited; give the node a moment to learn why.
        time.sleep(_SETTLE_SECONDS)
        try:
            current: responses.Vm = follower.get(path)
        except ResourceMissingError:
            break
        runs = current["state"] in ("running", "paused", "unresponsive")
        migrated = runs and current.get("node") != vm.get("node")
        if runs and interactive:
            # Unless the VM migrated, it has rebooted, and all its output is new.
            vm, seen = current, seen if migrated else ConsoleTranscript()
            continue
        if migrated or current["state"] == "unknown":
            raise StreamBrokenError(
                f"lost the console of {name}",
                why="the VM has migrated" if runs else "the VM's node is not responding",
                remedy=f"`novacron vm console {name} --log` shows its last output",
            )
        break
    if status is None:
        _print_notice_to_stderr(f"the console of {name} was closed; the VM may have stopped")
    return status or 0


def _format_log(text: str) -> str:
    """Format a console log: unchanged to a pipe, without escape sequences to a terminal."""
    if sys.stdout.isatty():
        text = re.sub(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)?|.)", "", text)
        text = "".join(
            one for one in text.replace("\r\n", "\n") if one.isprintable() or one in "\n\t"
        )
    return text.removesuffix("\n")


def forward_screen_to_vnc_port(args: argparse.Namespace) -> int:
    client = client_for(args)
    vm = fetch_vm(client, args.name)
    name = cell(vm["name"])
    if vm["display"] == "none":
        raise ArgumentError(
            f"cannot show the screen of {name}",
            why="the VM has no display",
            remedy=f"add one with `novacron vm edit {name} --display vnc` and restart the VM, or use `novacron vm console {name}`",
        )

    async def serve_vnc_viewers() -> None:
        from novacron.cli.vm.relays import open_listeners, serve_screen

        try:
            listeners = await open_listeners(args.port)
        except OSError as exc:
            raise ArgumentError(
                f"cannot listen on local port {args.port or '5900 to 5999'}",
                why=exc.strerror or str(exc),
                remedy="choose a free port with --port",
            ) from exc
        port = listeners[0].socket.getsockname()[1]
        text = f"the screen of {name} is at 127.0.0.1:{port}, for example: vncviewer 127.0.0.1:{port}\npress Ctrl-C to stop"
        print_result(args, {"host": "127.0.0.1", "port": port}, text)
        sys.stdout.flush()
        await serve_screen(
            client, f"vms/{quote_segment(vm['id'])}/screen", f"the screen of {name}", listeners
        )

    run(serve_vnc_viewers)
    return 0


def connect_stdio_to_guest_port(args: argparse.Namespace) -> int:
    from novacron.cli.vm.relays import relay_stdio

    check_output_is_open()
    path = f"vms/{quote_segment(args.name)}/port/{args.port}"
    what = f"port {args.port} of {cell(args.name)}"
    follower = RetryingClient(args, _print_notice_to_stderr)
    # A TCP connection cannot be resumed, so only opening it is retried.
    follower.retry_stream(lambda: run(relay_stdio, follower.client, path, what), 0)
    return 0


def _resolve_ssh_target(client: NodeClient, text: str) -> tuple[str, responses.Vm]:
    """Resolve [USER@]NAME[@NODE] to a user and a VM; A@B is NAME@NODE if B is only a node."""
    first, at, rest = text.partition("@")
    user, name = (first, rest) if at else ("", first)
    try:
        return user, fetch_vm(client, name)
    except ApiError:
        if not user:
            raise
        cluster: responses.NodeList = client.get("nodes")
        if not any(node["name"] == name for node in cluster["nodes"]):
            raise
    return "", fetch_vm(client, text)


def ssh_into_vm(args: argparse.Namespace) -> int:
    arguments = _parse_trailing_options(args, short=False)
    if shutil.which("ssh") is None:
        raise ArgumentError(
            "cannot run ssh",
            why="ssh is not installed",
            remedy="install an SSH client; on Debian and Ubuntu: apt install openssh-client",
        )
    user, vm = _resolve_ssh_target(client_for(args), args.name)
    options = ssh_options(args, vm, user or args.user) | {"ControlPath": "none"}
    command = ["ssh", *(word for pair in options.items() for word in ("-o", "=".join(pair)))]
    sys.stdout.flush()
    os.execvp("ssh", [*command, *_sudo_identity_options(), vm["name"], *arguments])


def ssh_options(
    args: argparse.Namespace, vm: responses.VmSummary, user: str | None = None
) -> dict[str, str]:
    """Return the options with which ssh reaches *vm* through the node."""
    proxy = [sys.executable, "-m", "novacron", "vm", "port", vm["id"], "22", *node_arguments(args)]
    return {
        "ProxyCommand": shlex.join(proxy).replace("%", "%%"),
        # By id: a recreated VM has new host keys, but may have the same name.
        "HostKeyAlias": f"novacron-{vm['id']}",
        "UserKnownHostsFile": _KNOWN_HOSTS,
        "StrictHostKeyChecking": "accept-new",
        "LogLevel": "ERROR",
        "User": user or default_user(vm),
    }


_SSH_KEYS = ("id_ed25519", "id_ecdsa", "id_rsa", "id_ed25519_sk", "id_ecdsa_sk")


def _sudo_identity_options() -> list[str]:
    """Return ssh ``-i`` options for the keys of the user who ran sudo, as `--ssh-key` installs.

    Naming any key disables ssh's defaults, so root's keys follow.
    """
    person = os.environ.get("SUDO_USER")
    if not person or rights.caller_uid() != 0:
        return []
    keys = (
        os.path.expanduser(f"~{user}/.ssh/{name}") for user in (person, "") for name in _SSH_KEYS
    )
    return [word for key in dict.fromkeys(keys) if os.path.isfile(key) for word in ("-i", key)]


_LOGINS = ("debian", "ubuntu", "fedora", "rocky", "arch", "alpine", "opensuse", "freebsd")
"""Distributions whose images have a default user named after the distribution."""
_OTHER_LOGINS = {
    "almalinux": "almalinux",
    "alma": "almalinux",
    "centos": "cloud-user",
    "rhel": "cloud-user",
}


def default_user(vm: responses.VmSummary) -> str:
    """Guess the user that cloud-init gives the SSH keys to, from the VM's image name."""
    image = short_name(vm.get("image") or "").lower()
    for name, user in (*_OTHER_LOGINS.items(), *((one, one) for one in _LOGINS)):
        if name in image:
            return user
    return "root"


def _parse_trailing_options(args: argparse.Namespace, *, short: bool) -> list[str]:
    """Parse our options after the VM name (single-letter ones if *short*); return the rest."""
    parser = argparse.ArgumentParser(prog=args.parser.prog, add_help=False)
    for action in args.parser._actions:
        if action.option_strings:
            parser._add_action(action)
    known = parser._option_string_actions
    rest: list[str] = args.arguments
    ours: list[str] = []
    while rest and rest[0] != "--" and rest[0].startswith("-" if short else "--"):
        given = known.get(rest[0].partition("=")[0])
        length = 1 if given is None or given.nargs == 0 or "=" in rest[0] else 2
        ours, rest = ours + rest[:length], rest[length:]
    if "--help" in ours:
        args.parser.print_help()
        raise SystemExit(0)
    parser.parse_args(ours, namespace=args)
    return rest[1:] if rest[:1] == ["--"] else rest


def node_arguments(args: argparse.Namespace) -> list[str]:
    """Return the options that make a child command connect to the same node as the same user."""
    found: list[str] = []
    for name in ("address", "token_file", "ca_file", "data_dir"):
        if value := getattr(args, name):
            path = name != "address"
            shown = str(Path(value).expanduser().absolute()) if path else value
            found += [f"--{name.replace('_', '-')}", shown]
    if args.context and (args.context != LOCAL or not (args.address or args.data_dir)):
        found += ["--context", args.context]
    if args.project:
        found += ["--project", args.project]
    for file in args.config:
        found += ["--config", str(Path(file).absolute())]
    for override in args.settings:
        found += ["--set", f"{override.key}={override.value}"]
    return found


def run_command_in_guest(args: argparse.Namespace) -> int:
    command: Sequence[str] = _parse_trailing_options(args, short=True)
    body: dict[str, Any] = {"timeout": args.timeout}
    is_raw = not prints_json(args)
    if is_raw:
        body["encoding"] = "base64"
    try:
        if not command:
            raise ArgumentError(
                f"cannot run a command in {args.name}",
                why="no command was given",
                remedy=f"put the command after the VM name: novacron vm exec{project_option(args)} {args.name} -- uname -a",
            )
        try:
            body["command"] = [locales.decode_argument(word) for word in command]
        except ValueError as exc:
            raise ArgumentError(
                f"cannot run the command in {args.name}",
                why=str(exc),
                remedy="pass such bytes on standard input",
            ) from None
        if not args.no_input and not sys.stdin.isatty():
            body["input"] = (
                b64encode(sys.stdin.buffer.read()).decode() if is_raw else _read_stdin_text()
            )
        response: responses.Executed = client_for(args).post(
            f"vms/{quote_segment(args.name)}/exec",
            body,
            timeout_seconds=args.timeout + WRITE_TIMEOUT_SECONDS,
        )
    except (ApiError, ArgumentError) as error:
        too_large = error.key == "api.max_request_bytes" and body.get("input")
        print_error(_stdin_too_large_error(args.name, error) if too_large else error)
        return _EXIT_NOT_RUN
    # A reader that exits early (`| head`) must not hide the command's errors and status.
    try:
        print_result(args, response, ())
        if is_raw:
            write_fully(sys.stdout.buffer, b64decode(response["stdout"]))
        sys.stdout.flush()
    except BrokenPipeError:
        discard_stdout()
    if is_raw:
        with suppress(BrokenPipeError):
            write_fully(sys.stderr.buffer, b64decode(response["stderr"]))
            sys.stderr.flush()
    if response["truncated"]:
        # Only a node of an earlier release returns part of an output.
        print("novacron: the output is incomplete: the node truncated it", file=sys.stderr)
        return _EXIT_NOT_RUN
    return _EXIT_NOT_RUN if response["exit_code"] is None else response["exit_code"]


def _stdin_too_large_error(name: str, refusal: NovaCronError) -> ArgumentError:
    return ArgumentError(
        "standard input is too large",
        why=f"the input is sent in one request, base64 adds a third to its size, and {refusal.why}",
        remedy=f"use `novacron vm ssh {name}`, or raise the node's limit",
        key=refusal.key,
    )


def _read_stdin_text() -> str:
    try:
        return sys.stdin.buffer.read().decode()
    except UnicodeDecodeError as exc:
        raise ArgumentError(
            "cannot forward standard input",
            why="the input is not valid UTF-8",
            remedy="omit --json",
        ) from exc


COMMANDS = [
    Command(
        "console - Attach to a VM's serial console",
        "Attach this terminal to a VM's serial console. Ctrl-] detaches; the VM keeps running. Several\nusers can share the console. Press Enter for a prompt. The console reconnects after a node restart.",
        {
            "novacron vm console web": "log in without a network",
            "novacron vm console web --log": "print the console log",
        },
        attach_serial_console,
        VM,
        flag("--log", "print the console log and exit"),
    ),
    Command(
        "screen - Forward a VM's screen to a local VNC port",
        "Serve a VM's screen to VNC viewers on a local port until Ctrl-C. Any user of this host can\nconnect to that port.",
        {"novacron vm screen box": "then: vncviewer 127.0.0.1:5900"},
        forward_screen_to_vnc_port,
        VM,
        option(
            "--port PORT",
            "local port (default: the first free port from 5900)",
            type=_parse_port_number,
        ),
    ),
    Command(
        "ssh - Log in to a VM with SSH",
        f"Run the local ssh through the node, so the guest needs no published port or reachable address.\nArguments after NAME are passed to ssh. Host keys are stored by VM id in\n{_KNOWN_HOSTS}, so a new VM can reuse an old name.",
        {
            "novacron vm ssh web": "a shell",
            "novacron vm ssh web --user root uname -a": "one command",
            "novacron vm ssh web -L 5432:localhost:5432 -N": "a tunnel",
        },
        ssh_into_vm,
        option("-l --user USER", "login name (default: the image's default user)"),
        argument("[USER@]NAME", "VM name", dest="name"),
        argument("ARGUMENT", "ssh options and command", dest="arguments", nargs=argparse.REMAINDER),
        exit_codes={"0": "success; otherwise the command's status, or 255 if ssh fails"},
    ),
    Command(
        "port - Connect stdin and stdout to a guest's TCP port",
        "Connect standard input and output to a guest's TCP port, for use as a proxy command. Succeeds\nonly if the guest closes the connection with no input left unsent.",
        {
            "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | novacron vm port web 80": "query its web server",
            "rsync -e 'novacron vm ssh' FILE web:": "copy files with rsync",
        },
        connect_stdio_to_guest_port,
        VM,
        argument("PORT", "the guest's TCP port", type=_parse_port_number),
    ),
    Command(
        "exec - Run a command in a VM",
        "Run a command in a VM as root through the guest agent; no network is needed. Standard input is\nforwarded unless it is a terminal. For a shell, use `novacron vm ssh`.",
        {
            "novacron vm exec web -- systemctl status nginx": "returns its output and exit status",
            "novacron vm exec web -- sh -c 'df -h | tail -n +2'": "with a shell",
        },
        run_command_in_guest,
        option(
            "-t --timeout TIME",
            "command timeout: 90s, 10m (default: 60s)",
            type=parse_duration,
            default=60.0,
        ),
        flag("-n --no-input", "do not forward standard input, e.g. in loops"),
        VM,
        argument(
            "COMMAND",
            "the program to run in the guest, and its arguments",
            dest="arguments",
            nargs=argparse.REMAINDER,
        ),
        exit_codes={
            "0": "success; any other status but 125 is the command's own",
            "1": "",
            str(
                _EXIT_NOT_RUN
            ): "the command did not run, or its result is unknown; see standard error",
        },
    ),
]
