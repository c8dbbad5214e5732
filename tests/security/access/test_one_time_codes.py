from __future__ import annotations

import base64

from novacron.security.access.one_time_codes import totp_step

SECRET = base64.b32encode(b"12345678901234567890").decode()  # RFC 6238, appendix B


def test_a_code_is_valid_in_its_step_and_the_two_next_to_it() -> None:
    found = [totp_step(SECRET, "081 804", 1111111109 + 30 * shift) for shift in range(-2, 3)]
    assert found == [None, *[0x23523EC] * 3, None]
    assert [totp_step(SECRET, code, 59) for code in ("287082", "287083", "", "é")] == [
        1,
        *[None] * 3,
    ]
