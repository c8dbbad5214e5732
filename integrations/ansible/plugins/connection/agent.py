"""The connection plugin around ``novacron vm exec``."""

from __future__ import annotations

DOCUMENTATION = r"""
name: agent
short_description: Run tasks in a NovaCron VM through its guest agent
version_added: 0.2.0
author: The NovaCron authors
description:
  - Runs commands and copies files with C(novacron vm exec), so the guest needs neither SSH nor a network.
  - The guest needs the QEMU guest agent, C(/bin/sh), C(cat) and C(dd).
  - Tasks run as root, whatever C(remote_user) says. Use C(become_user) for another user.
  - Files travel in pieces of 512 KiB, with one command each. Prefer SSH for large ones.
extends_documentation_fragment: [connection_pipelining]
requirements:
  - the C(novacron) command
options:
  vm:
    description: The VM's name or id.
    type: str
    vars: [{name: inventory_hostname}, {name: ansible_host}]
  command_timeout:
    description: The seconds, up to 3600, after which a task fails. Its command keeps running.
    type: int
    default: 3600
    vars: [{name: ansible_novacron_command_timeout}]
  context:
    description: The cluster, as C(novacron context) lists it.
    type: str
    vars: [{name: ansible_novacron_context}]
  address:
    description: The C(HOST:PORT) or URL of a node's REST API.
    type: str
    vars: [{name: ansible_novacron_address}]
  token_file:
    description: A file that holds an API token.
    type: path
    vars: [{name: ansible_novacron_token_file}]
  ca_file:
    description: The certificate (PEM) of the CA with which to verify the node.
    type: path
    vars: [{name: ansible_novacron_ca_file}]
  project:
    description: The project in which the VM's name is looked up.
    type: str
    vars: [{name: ansible_novacron_project}]
  executable:
    description: The C(novacron) command, as a path or a name in C(PATH).
    type: str
    default: novacron
    vars: [{name: ansible_novacron_executable}]
"""

import itertools
import shlex
import subprocess

from ansible.errors import AnsibleConnectionFailure, AnsibleError, AnsibleFileNotFound
from ansible.plugins.connection import ConnectionBase

from ..module_utils.command_line import CLUSTER_OPTIONS, MissingCommandError, command_line

PIECE_BYTES = 512 * 1024
"""In base64, it fits a request of the API's default size."""
_NOT_RUN = (2, 78, 125)
"""The statuses with which ``novacron`` reports its own failure. A guest's command may have them too."""


class Connection(ConnectionBase):
    transport = "novacron.cluster.agent"
    has_pipelining = True
    default_user = "root"

    def _connect(self) -> Connection:
        self._connected = True
        return self

    def close(self) -> None:
        self._connected = False

    def reset(self) -> None:
        """Each command has a connection of its own, so there is none to reset."""

    def exec_command(
        self, cmd: str, in_data: bytes | None = None, sudoable: bool = True
    ) -> tuple[int, bytes, bytes]:
        super().exec_command(cmd, in_data=in_data, sudoable=sudoable)
        # The agent has no home directory, in which Ansible expects to keep its temporary files.
        return self._run(f"export HOME=~root; cd; {cmd}", in_data or b"")

    def put_file(self, in_path: str, out_path: str) -> None:
        super().put_file(in_path, out_path)
        try:
            with open(in_path, "rb") as file:
                self._transfer(f"cat >{shlex.quote(out_path)}", out_path, file.read(PIECE_BYTES))
                while piece := file.read(PIECE_BYTES):
                    self._transfer(f"cat >>{shlex.quote(out_path)}", out_path, piece)
        except FileNotFoundError:
            raise AnsibleFileNotFound(f"cannot copy {in_path}: no such file") from None

    def fetch_file(self, in_path: str, out_path: str) -> None:
        super().fetch_file(in_path, out_path)
        read = f"dd if={shlex.quote(in_path)} bs={PIECE_BYTES} count=1 iflag=fullblock skip="
        # Before the local file is emptied: the guest's may be missing.
        piece = self._transfer(f"{read}0", in_path)
        with open(out_path, "wb") as file:
            for number in itertools.count(1):
                file.write(piece)
                if len(piece) < PIECE_BYTES:
                    break
                piece = self._transfer(f"{read}{number}", in_path)

    def _transfer(self, script: str, path: str, data: bytes = b"") -> bytes:
        status, output, error = self._run(script, data)
        if status != 0:
            why = error.decode(errors="replace").strip()
            raise AnsibleError(f"cannot copy the guest's file {path}: {why}")
        return output

    def _run(self, script: str, data: bytes) -> tuple[int, bytes, bytes]:
        options = {name: self.get_option(name) for name in (*CLUSTER_OPTIONS, "executable")}
        timeout = f"--timeout={self.get_option('command_timeout')}s"
        try:
            command = command_line(options, "vm", "exec", timeout, *([] if data else ["-n"]))
        except MissingCommandError as missing:
            raise AnsibleError(str(missing)) from None
        command += [self.get_option("vm"), "--", "/bin/sh", "-c", script]
        done = subprocess.run(command, input=data, capture_output=True)
        if done.returncode in _NOT_RUN and done.stderr.startswith(
            (b"novacron", b"usage: novacron")
        ):
            raise AnsibleConnectionFailure(done.stderr.decode(errors="replace").strip())
        return done.returncode, done.stdout, done.stderr
