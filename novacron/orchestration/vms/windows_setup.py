"""Which seed a new Windows guest gets, and whether it will read what it is given. Pure."""

from __future__ import annotations

from typing import Final

from novacron.parsing.project_names import short_name
from novacron.vm.cloud_init.config_drive import check_password
from novacron.vm.cloud_init.seed import has_config_drive
from novacron.vm.cloud_init.user_data import check_user_data, windows_header_of
from novacron.vm.cloud_init.windows_user_data import check_any_user_data
from novacron.vm.errors import VmInvalidError
from novacron.vm.spec import Vm

MAX_COMPUTER_NAME_CHARACTERS: Final = 15
_OLDER: Final = "a node or paired site runs an older release, or has not reported its release"
_UPGRADE: Final = "upgrade and start all nodes and paired sites first"


def user_data_for(os: str, user_data: str) -> str:
    """Return *user_data* as a VM with *os* stores it. Raises VmInvalidError."""
    return check_any_user_data(user_data) if os == "windows" else check_user_data(user_data)


def with_config_drive(vm: Vm) -> Vm:
    """Return *vm* with its seed, if it has one, as a ConfigDrive."""
    disks = (one.model_copy(update={"config_drive": one.kind == "seed"}) for one in vm.disks)
    return vm.model_copy(update={"disks": tuple(disks)})


def check_takes_password(what: str, password: str | None, os: str, *, has_image: bool) -> None:
    """Raise VmInvalidError for a password that no guest would read, whatever its seed."""
    if not password:
        return
    if os != "windows":
        raise VmInvalidError(
            what,
            why="only a Windows guest reads a password from its seed",
            remedy="use --os windows for Windows; for Linux use --ssh-key, or `password` in the user data",
        )
    if not has_image:
        raise VmInvalidError(
            what,
            why="only Cloudbase-Init in a disk image reads the password, and the installer of Windows asks for its own",
            remedy="use --image, or leave the password out",
        )
    check_password(password)


def check_seed_serves(what: str, vm: Vm, *, has_password: bool) -> None:
    """Raise VmInvalidError if a new system needs the ConfigDrive that *vm* could not get."""
    if not has_config_drive(vm) and (has_password or windows_header_of(vm.user_data)):
        needs = "a password" if has_password else "a Windows script"
        raise VmInvalidError(
            what, why=f"{needs} needs a ConfigDrive, and {_OLDER}", remedy=_UPGRADE
        )


def check_clone_takes_password(what: str, clone: Vm, password: str | None) -> None:
    check_takes_password(what, password, clone.os, has_image=True)
    if password and not has_config_drive(clone):
        raise VmInvalidError(
            what,
            why="the original has no ConfigDrive from which the clone could read a password",
            remedy="leave the password out; the clone has the accounts of the original",
        )


def notes_on_windows(vm: Vm, *, is_clone: bool = False) -> list[str]:
    """Describe what a Windows guest that is about to be set up will not get."""
    if vm.os != "windows" or not vm.provisioning().has_seed:
        return []
    if not has_config_drive(vm):
        note = f"Cloudbase-Init may not find the seed, and gets no SSH keys from it, because {_OLDER}; `novacron vm rebuild` later gives the VM a ConfigDrive"
        return [] if is_clone else [note]
    notes = []
    name = short_name(vm.name).partition(".")[0]
    if len(name) > MAX_COMPUTER_NAME_CHARACTERS:
        cut = name[:MAX_COMPUTER_NAME_CHARACTERS]
        cut = f"{cut[:-1]}0" if cut.endswith("-") else cut
        notes.append(
            f"Windows will call itself {cut}, because a computer name has at most {MAX_COMPUTER_NAME_CHARACTERS} characters"
        )
    elif name.isdigit():
        notes.append(f"Windows refuses the computer name {name}, which has only digits")
    if is_clone and vm.password is None:
        notes.append(
            "Cloudbase-Init, if the guest has it, gives its user a random password in the clone; choose one with --password-file"
        )
    return notes
