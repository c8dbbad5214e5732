"""What ``vm create`` says about user data."""

from novacron.orchestration.frame.requests import CreateVm
from tests.orchestration.qemu_host import MIB, ended, submit
from tests.vm.cloud_init.test_seed import KEY


async def test_the_task_warns_of_a_key_that_no_user_gets(host):
    given = {"ssh_keys": (KEY,), "user_data": "#cloud-config\nusers: [ann]\n"}
    request = CreateVm(name="web", disk_bytes=MIB, start=False, **given)
    async with host.running() as parts:
        result = await ended(parts, await submit(parts, request))
    assert "--ssh-key has no effect" in result["warning"]
