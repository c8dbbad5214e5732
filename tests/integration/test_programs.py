"""The programs of the guide, as they stand there, against a real node."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from bench.backends.rest_load import Client, admin_token
from bench.harness import child_environment
from bench.nodes.node import BootedNode
from novacron.api.grpc.messages import POOL, encode, protobuf_class_for
from novacron.api.grpc.methods import SERVICE, to_camel_case
from tests.api.grpc.test_calls import assert_same
from tests.api.routes import OPERATIONS


def test_the_program_of_the_guide_works_by_rest_grpc_and_websocket(
    repository: Path, tmp_path: Path
) -> None:
    page = (repository / "docs/guide/api.md").read_text()
    [preparation] = re.findall(r"```sh\n(.*?)```", page, re.S)
    programs = re.findall(r"```python\n(.*?)```", page, re.S)
    names = ["rest", "websocket", "grpc"]
    with BootedNode(tmp_path / "data") as node:
        address, token = node.address("rest"), admin_token(node.data_dir)
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        variables = child_environment(NODE=address, TOKEN=token, PATH=path, no_proxy="127.0.0.1")

        def run(*command: str) -> str:
            return subprocess.check_output(command, cwd=tmp_path, env=variables, text=True)

        run("sh", "-ec", preparation)
        for name, program in zip(names, programs, strict=True):
            (tmp_path / "create.py").write_text(program)
            assert run("python", "create.py", name).endswith("done\n")
        machines = Client(address, token).call("GET", "/api/v1/vms").document["vms"]
        assert {machine["name"] for machine in machines} == set(names)
        assert_real_answers_fit_their_messages(Client(address, token))
        node.stop()


def assert_real_answers_fit_their_messages(client: Client) -> None:
    methods = POOL.FindServiceByName(SERVICE).methods_by_name
    for row in OPERATIONS:
        if row.method == "GET" and set(row.path_fields) <= {"vm"}:
            said = client.call("GET", "/api/v1" + row.path.format(vm="grpc"))
            if said.status == 200:
                kind = methods[to_camel_case(row.name)].output_type
                assert_same(
                    protobuf_class_for(kind).FromString(encode(kind, said.document)), said.document
                )
