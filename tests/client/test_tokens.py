"""Keys, and which tokens they accept."""

import base64
import hmac
import time
from pathlib import Path
from typing import Any

import jwt
import pytest

from magnetar.cli.operating.new_key import new_key
from magnetar.errors import InvalidArgument, Unauthorized
from magnetar.identity import Identity
from magnetar.tokens import Key, Verifier

PAIRS = ("RS256", "ES256", "ES384", "EdDSA")


def written(folder: Path, algorithm: str) -> tuple[str, str]:
    """The files of a key that signs, and of one that checks."""
    private, public = new_key(algorithm)
    (folder / "key").write_bytes(private)
    (folder / "key.pub").write_bytes(public or private)
    return str(folder / "key"), str(folder / "key.pub")


@pytest.mark.parametrize("algorithm", ["HS256", *PAIRS])
def test_what_one_key_signs_the_other_checks(tmp_path: Path, algorithm: str) -> None:
    signs, checks = written(tmp_path, algorithm)
    key = Key.read(signs)
    assert key.algorithm == algorithm
    token = key.sign({"sub": "app", "exp": 4_000_000_000})
    assert Verifier().identity(token, [Key.read(checks)]) == Identity("app", 4_000_000_000)
    assert Verifier().identity(token, [key]).role == "app"
    if algorithm in PAIRS:
        with pytest.raises(InvalidArgument, match="public key"):
            Key.read(checks).sign({"sub": "app"})


def unsigned(claims: dict[str, Any]) -> str:
    return jwt.encode(claims, None, "none")


@pytest.fixture(scope="module")
def key() -> Key:
    return Key("HS256", b"k" * 32)


@pytest.mark.parametrize(
    "claims, says",
    [
        ({"sub": "a", "exp": 1}, "expired; get a new one"),
        ({"sub": "a", "nbf": 2**32}, "not valid yet"),
        ({"sub": "a", "aud": "other", "iss": "us"}, "audience: expected 'here', got 'other'"),
        ({"sub": "a", "iss": "us"}, "no claim `aud`"),
        ({"sub": "a", "aud": "here", "iss": "them"}, "not from the issuer 'us'"),
        ({"aud": "here", "iss": "us"}, "claim `sub` is missing"),
        ({"sub": "", "aud": "here", "iss": "us"}, "names no role"),
    ],
)
def test_claims_that_do_not_count(key: Key, claims: dict[str, Any], says: str) -> None:
    with pytest.raises(Unauthorized, match=says):
        Verifier("here", "us").identity(key.sign(claims), [key])


def test_clocks_may_differ_at_the_start_of_a_token_but_not_at_its_end(key: Key) -> None:
    now_s = int(time.time())

    Verifier().identity(key.sign({"sub": "a", "nbf": now_s + 20}), [key])
    with pytest.raises(Unauthorized, match="expired"):
        Verifier().identity(key.sign({"sub": "a", "exp": now_s}), [key])


def test_signatures_that_do_not_count(key: Key, tmp_path: Path) -> None:
    good = key.sign({"sub": "app"})
    head, _, signature = good.split(".")
    other_claims = key.sign({"sub": "admin"}).split(".")[1]
    for token, says in (
        (Key("HS256", b"x" * 32).sign({"sub": "app"}), "signed with a key that"),
        (f"{head}.{other_claims}.{signature}", "was changed"),
        (unsigned({"sub": "app"}), "token signed with HS256"),
        (Key("HS512", b"k" * 64).sign({"sub": "app"}), "token signed with HS256"),
        ("a.b.c", "not a valid JSON Web Token"),
        (good * 400, "the limit is 32768"),
    ):
        with pytest.raises(Unauthorized, match=says) as refused:
            Verifier().identity(token, [key])
        assert token not in str(refused.value)


def signed_by_hand(secret: bytes) -> str:
    """With HS256; PyJWT refuses to do so with a public key."""

    def encoded(part: bytes) -> str:
        return base64.urlsafe_b64encode(part).rstrip(b"=").decode()

    text = ".".join(map(encoded, (b'{"alg":"HS256"}', b'{"sub":"admin"}')))
    return f"{text}.{encoded(hmac.digest(secret, text.encode(), 'sha256'))}"


def test_a_public_key_is_no_secret(tmp_path: Path) -> None:
    """Whoever knows the public key could else sign with it."""
    _, checks = written(tmp_path, "RS256")
    forged = signed_by_hand(Path(checks).read_bytes())
    with pytest.raises(Unauthorized, match="token signed with RS256"):
        Verifier().identity(forged, [Key.read(checks)])
    with pytest.raises(InvalidArgument, match="RSA key, which supports RS256"):
        Key.read(checks, "HS256")


def test_keys_that_cannot_be_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    short = tmp_path / "short"
    short.write_text("password\n")
    with pytest.raises(InvalidArgument, match="too short: 8 bytes") as refused:
        Key.read(str(short))
    assert "password" not in str(refused.value)
    with pytest.raises(InvalidArgument, match="cannot read the key"):
        Key.read(str(tmp_path / "none"))
    monkeypatch.setenv("THE_KEY", "s" * 40)
    assert Key.read("env:THE_KEY").material == b"s" * 40
    assert "sss" not in repr(Key.read("env:THE_KEY"))


def test_a_public_key_is_recognised_however_it_is_saved(tmp_path: Path) -> None:
    pem = new_key("ES256")[1].decode()
    body, file = "".join(pem.splitlines()[1:-1]), tmp_path / "key"
    for content in (
        pem.encode("utf-8-sig"),
        f"# ours\r\n{pem}".encode(),
        body.encode(),
        base64.b64decode(body),
        pem.replace("\n", "\r").encode(),
    ):
        file.write_bytes(content)
        assert Key.read(str(file)).algorithm == "ES256"
    for encoding in ("utf-16", "utf-16-be", "utf-32"):
        for text in (f"# Zürich\n{pem}", body):
            file.write_text(text, encoding)
            with pytest.raises(InvalidArgument, match="save it as UTF-8"):
                Key.read(str(file))
    for text in (pem[:80], f"ssh-ed25519 {body}", f'{{"kty": "EC", "x": "{body}"}}'):
        file.write_text(text)
        with pytest.raises(InvalidArgument, match="must be in PEM or DER"):
            Key.read(str(file))


def test_a_published_secret_checks_no_tokens() -> None:
    assert Key.from_jwk({"kty": "oct", "k": "A" * 44}) is None


def test_white_space_around_a_secret_counts_and_is_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "key"
    file.write_bytes(b"s" * 32 + b"\r\n")
    Key.read(str(file))
    assert not caplog.text

    file.write_bytes(b"s" * 32 + b" \n")
    assert Key.read(str(file)).material == b"s" * 32 + b" "
    assert "white space" in caplog.text and "sss" not in caplog.text


@pytest.mark.extended
def test_a_published_key_may_be_for_ps256(tmp_path: Path) -> None:
    signs = Key.read(written(tmp_path, "PS256")[0], "PS256")
    fields = jwt.algorithms.RSAAlgorithm.to_jwk(signs.checking, as_dict=True) | {"alg": "PS256"}
    assert Verifier().identity(signs.sign({"sub": "app"}), [Key.from_jwk(fields)]).role == "app"


def test_roles_from_names_with_dots_and_from_scopes(key: Key) -> None:
    token = key.sign({"kubernetes.io": {"serviceaccount": {"name": "app"}}, "scope": "read write"})
    verifier = Verifier(role_claim="kubernetes.io.serviceaccount.name", groups_claim="scope")
    assert verifier.identity(token, [key]) == Identity("app", groups=("read", "write"))


@pytest.mark.parametrize("published_as", ["EdDSA", "Ed25519", None])
@pytest.mark.parametrize("signed_as", ["EdDSA", "Ed25519"])
def test_an_ed25519_key_has_two_algorithm_names(tmp_path: Path, published_as, signed_as) -> None:
    signs, checks = written(tmp_path, signed_as)
    key = Key.read(signs, signed_as)
    fields = jwt.algorithms.OKPAlgorithm.to_jwk(key.checking, as_dict=True)
    published = Key.from_jwk(fields | {"alg": published_as} if published_as else fields)
    token = key.sign({"sub": "app"})

    assert jwt.get_unverified_header(token)["alg"] == signed_as
    for one in (published, Key.read(checks)):
        assert Verifier().identity(token, [one]).role == "app"
    with pytest.raises(Unauthorized, match="accepted algorithm"):
        Verifier().identity(token, [Key("HS256", b"k" * 32)])
