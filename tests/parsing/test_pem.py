"""Certificates that have been through other programs reach OpenSSL as they were issued."""

import ssl
import textwrap

import pytest

from novacron.monitoring.alerts.definition import ReceiverDefinition
from novacron.parsing.pem import tidy
from tests.security.issuing import pem
from tests.security.own_certificate import Certbot

REWRITES = {
    "comment": lambda text: f"# Főtanúsítvány\n{text}",
    "indented": lambda text: textwrap.indent(text, "    "),
    "blank lines": lambda text: text.replace("\n", "\n\n"),
    "one line": lambda text: text.replace("\n", " "),
    "no-break spaces": lambda text: text.replace("\n", "\xa0\n"),
    "joined without a line end": lambda text: text.replace("-\n-", "--"),
}


@pytest.mark.parametrize("rewrite", REWRITES)
def test_a_receiver_trusts_every_ca_of_a_rewritten_bundle(tmp_path, rewrite):
    certbot = Certbot(tmp_path)
    bundle = pem(certbot.root.certificate, certbot.intermediate.certificate).decode()
    assert tidy(bundle) == bundle
    receiver = ReceiverDefinition(
        name="a", kind="webhook", url="https://example.org/", server_ca=REWRITES[rewrite](bundle)
    )
    assert [*receiver.faults()] == []
    assert tidy(receiver.server_ca) == receiver.server_ca
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=receiver.server_ca)
    assert len(context.get_ca_certs()) == 2
