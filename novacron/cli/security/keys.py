"""``novacron keys``: show the keyring, and create and rotate keys."""

from __future__ import annotations

import argparse

from novacron.cli.command import DATA_DIRECTORY, Command, Group
from novacron.cli.options import flag, option
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import pairs, table
from novacron.cli.stored import ArgumentError, StoredNode
from novacron.config.options import load_for_command
from novacron.security.keys.master import Pkcs11Options
from novacron.security.keys.master_source import KeyReference


def show_keyring_status(args: argparse.Namespace) -> int:
    node = StoredNode(args, change=False)
    found = node.keyring().status()
    reference = node.settings.security.master_key
    options = Pkcs11Options.from_settings(node.settings.security, node.directory, retry_pin=True)
    if module := KeyReference(reference, options).module:
        found["module"] = {"reference": reference, **module.describe()}
    shown = {name: value for name, value in found.items() if name not in ("keys", "module")}
    shown["opened_by"] = " and ".join(found["opened_by"])
    shown |= {f"module_{name}": value for name, value in found.get("module", {}).items()}
    columns = ("id", "created", "messages_reserved", "active")
    keys = table(columns, [[key[column] for column in columns] for key in found["keys"]])
    return print_result(args, found, [pairs(shown), "", keys])


def create_master_key(args: argparse.Namespace) -> int:
    from novacron.config import data_directory_for

    settings = load_for_command(args).settings
    directory = data_directory_for(settings)
    reference = KeyReference(
        args.to, Pkcs11Options.from_settings(settings.security, directory, retry_pin=True)
    )
    # Audit this if the node has run; before the first boot there is no audit log.
    if directory.secrets.is_dir():
        StoredNode(args, change=True).audit("key.make_master", "keyring", to=args.to)
    text = f"Created the master key {args.to}. Set security.master_key to it before the first boot; on a node that has booted, run `novacron keys rotate --master --to` with it first."
    return print_result(args, reference.create(), text)


def rotate_data_or_master_key(args: argparse.Namespace) -> int:
    if args.to and not args.master:
        raise ArgumentError(
            "cannot use --to", why="--to requires --master", remedy="add --master, or omit --to"
        )
    node = StoredNode(args, change=True)
    keyring = node.keyring()
    if not args.master:
        node.audit("key.rotate", "keyring")
        id = keyring.rotate()
        return print_result(args, {"active": id}, f"Data key {id} is now active.")
    # Validate before auditing: an invalid reference may be a pasted secret.
    node.audit("key.rotate_master", "keyring", to=KeyReference(args.to or "file:").text)
    keyring.rotate_master(args.to)
    text = f"New master key in {node.directory.secrets / 'master.key'}. Back it up."
    if args.to:
        text = f"{args.to} now also unlocks the keyring. Set security.master_key to it and reload the node (systemctl reload novacron); the previous key then stops working."
    return print_result(args, {"master_key": args.to or node.settings.security.master_key}, text)


COMMANDS = [
    Group(
        "keys - Show and rotate the node's encryption keys",
        "Show and rotate the keys that encrypt the node's data. Data keys are wrapped by the master\nkey; old data keys are kept to decrypt old data.",
        {
            "novacron keys status": "list the keys and their ages",
            "novacron keys rotate": "encrypt with a new data key from now on",
            "novacron keys rotate --master": "replace the master key",
            "novacron keys init --to 'pkcs11:token=novacron;object=master'": "create a master key in an HSM",
        },
        Command(
            "status - Show the keyring's status",
            "Show the data keys with their age and usage, and the master keys that unlock them; never the\nkey material. Also checks that the configured master key works, including one in an HSM.",
            {"novacron keys status --json": ""},
            show_keyring_status,
            exit_codes={
                "0": "the master key unlocks the keyring",
                "1": "wrong master key, or corrupt keyring",
            },
        ),
        Command(
            "init - Create a master key",
            "Create a master key in a file, or in an HSM, which it never leaves. Run this before the first\nboot or before rotating to the new key. No existing key is replaced.",
            {
                "novacron keys init --to 'pkcs11:token=novacron;object=master' --set security.pkcs11_module=/usr/lib/softhsm/libsofthsm2.so --set security.pkcs11_pin=file:/etc/novacron/pin": "AES-256, sensitive and not extractable",
                "novacron keys init --to file:/etc/novacron/master.key": "a file with mode 0600",
            },
            create_master_key,
            option(
                "--to REFERENCE",
                "where to create the master key: pkcs11:token=TOKEN;object=LABEL or file:PATH",
                required=True,
            ),
        ),
        Command(
            "rotate - Rotate the data key or the master key",
            "Create a new data key or, with --master, replace the master key. Data is not re-encrypted, and\na running node picks up the change automatically. With --to, both master keys unlock the keyring\nuntil security.master_key names the new one and the node is reloaded (SIGHUP) or restarted.",
            {
                "novacron keys rotate --master": "replace secrets/master.key; back it up again",
                "novacron keys rotate --master --to 'pkcs11:token=novacron;object=master'": "switch to a key in an HSM",
            },
            rotate_data_or_master_key,
            flag("--master", "replace the master key"),
            option(
                "--to REFERENCE",
                "with --master: the new master key, as file:PATH, env:NAME, credential:NAME or pkcs11:… (default: a new one in secrets/master.key)",
            ),
        ),
        reach=DATA_DIRECTORY,
        files={
            "DATA_DIR/secrets/master.key": "the master key, unless security.master_key is set; keep a copy elsewhere",
            "DATA_DIR/secrets/keyring.json": "the data keys, wrapped",
        },
    )
]
