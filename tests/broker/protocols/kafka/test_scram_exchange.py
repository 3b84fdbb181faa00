"""The server's side of SCRAM, with the example of RFC 7677."""

import hashlib
import hmac
from base64 import b64decode, b64encode

import pytest

from broker.protocols.kafka.scram import MAX_MESSAGE_BYTES, ScramExchange
from magnetar.errors import InvalidArgument

CLIENT_NONCE, SERVER_NONCE = "rOprNGfwEbeRWgbNEkqO", "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
NONCE = CLIENT_NONCE + SERVER_NONCE
SALT = b64decode("W22ZaJ0SNY7soEsUEjb6gQ==")
PROOF = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
SALTED = hashlib.pbkdf2_hmac("sha256", b"pencil", SALT, 4096)
STORED_KEY = hashlib.sha256(hmac.digest(SALTED, b"Client Key", "sha256")).digest()


def challenged() -> ScramExchange:
    exchange = ScramExchange("sha256", f"n,,n=user,r={CLIENT_NONCE}".encode())
    challenge = exchange.challenge(SALT, 4096, SERVER_NONCE)
    assert challenge.decode() == f"r={NONCE},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
    return exchange


def test_the_example_of_rfc_7677():
    exchange = challenged()

    exchange.read_proof(f"c=biws,r={NONCE},p={PROOF}".encode())

    assert exchange.proves(STORED_KEY) and not exchange.proves(bytes(32))
    signature = exchange.signature(hmac.digest(SALTED, b"Server Key", "sha256"))
    assert signature == b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="


@pytest.mark.parametrize("proof", [bytes(32), b64decode(PROOF)[:-1], b64decode(PROOF) + b"\0"])
def test_another_proof_is_wrong(proof):
    exchange = challenged()

    exchange.read_proof(f"c=biws,r={NONCE},p={b64encode(proof).decode()}".encode())

    assert not exchange.proves(STORED_KEY)


def test_the_repeated_nonce_of_old_librdkafka_is_accepted_and_signed_as_sent():
    exchange = challenged()

    exchange.read_proof(f"c=biws,r={CLIENT_NONCE}{NONCE},p={PROOF}".encode())

    assert not exchange.proves(STORED_KEY)


@pytest.mark.parametrize(
    "final",
    [
        *(
            f"c=biws,r={nonce},p={PROOF}"
            for nonce in (CLIENT_NONCE, SERVER_NONCE, f"x{NONCE}", f"{NONCE}x", NONCE * 2)
        ),
        f"c=biws,r={CLIENT_NONCE * 2}{NONCE},p={PROOF}",
        f"c=eSws,r={NONCE},p={PROOF}",
        f"c=biws,r={NONCE},p=ü",
        f"c=biws,r={NONCE},p={PROOF}\n",
        f"c=biws,r={NONCE}",
    ],
)
def test_an_invalid_final_message_is_refused(final):
    with pytest.raises(InvalidArgument, match="invalid SCRAM"):
        challenged().read_proof(final.encode())


@pytest.mark.parametrize(
    ("first", "name"),
    [
        ("n,,n=a=2Cb=3Dc,r=x", "a,b=c"),
        ("n,,n==3D2C,r=x", "=2C"),
        ("y,a=žofie,n=žofie,r=x,tokenauth=false", "žofie"),
    ],
)
def test_names_are_decoded(first, name):
    assert ScramExchange("sha512", first.encode()).username == name


@pytest.mark.parametrize(
    "first",
    [
        b"",
        b"n,,n=,r=x",
        b"n,,n=a=b,r=x",
        b"n,,n=a,r=",
        b"n,,n=\xff,r=x",
        b"n,,m=required,n=a,r=x",
        b"p=tls-unique,,n=a,r=x",
        b"n,a=root,n=a,r=x",
        b"n,,n=a,r=x,tokenauth=true",
        pytest.param(b"n,,n=a,r=" + b"x" * MAX_MESSAGE_BYTES, id="too long"),
    ],
)
def test_an_invalid_or_unsupported_first_message_is_refused(first):
    with pytest.raises(InvalidArgument):
        ScramExchange("sha256", first)
