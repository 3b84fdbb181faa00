"""What MQTT's specifications allow a server to send. Nothing here comes from the broker's code."""

CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP = range(2, 8)
SUBACK, UNSUBACK, PINGRESP, DISCONNECT = 9, 11, 13, 14
REASONS = {
    kind: set(bytes.fromhex(codes))
    for kind, codes in {
        CONNACK: "00 80 81 82 83 84 85 86 87 88 89 8a 8c 90 95 97 99 9a 9b 9c 9d 9f",
        PUBACK: "00 10 80 83 87 90 91 97 99",
        PUBREC: "00 10 80 83 87 90 91 97 99",
        PUBREL: "00 92",
        PUBCOMP: "00 92",
        SUBACK: "00 01 02 80 83 87 8f 91 97 9e a1 a2",
        UNSUBACK: "00 11 80 83 87 8f 91",
        DISCONNECT: "00 80 81 82 83 87 89 8b 8d 8e 8f 90 93 94 95 96 97 98 99 9a 9b 9c 9d 9e 9f a0"
        " a1 a2",
    }.items()
}
OLD_REASONS = {CONNACK: {*range(6)}, SUBACK: {0, 1, 2, 0x80}}


class Referee:
    """Checks each packet that one client receives. `asked` has the properties of its CONNECT."""

    def __init__(self, version: int) -> None:
        self.version, self.asked, self.pings = version, {}, 0
        self._is_connected = self._has_ended = False

    def check(self, first_byte: int, size_bytes: int, reasons: list[int], properties: dict) -> None:
        kind, flags, is_v5 = first_byte >> 4, first_byte & 15, self.version == 5
        asked = self.asked if is_v5 else {}
        assert not self._has_ended, f"a packet of type {kind} after the end"
        assert (kind == CONNACK) != self._is_connected, "CONNACK must come first, and once"
        assert kind in (*REASONS, PUBLISH, PINGRESP) and (is_v5 or kind != DISCONNECT), kind
        assert size_bytes <= asked.get("maximum_packet_size", size_bytes), "too large"
        if kind == PUBLISH:
            assert flags >> 1 not in (0b100, 0b011, 0b111), f"PUBLISH with the flags {flags}"
            assert properties.get("topic_alias", 0) <= asked.get("topic_alias_maximum", 0)
        else:
            assert flags == 2 * (kind == PUBREL), f"type {kind} with the flags {flags}"
        allowed = (REASONS if is_v5 else OLD_REASONS).get(kind, set())
        assert {*reasons} <= allowed, f"type {kind} with the reasons {bytes(reasons).hex(' ')}"
        if kind not in (CONNACK, PUBLISH, DISCONNECT):
            assert asked.get("request_problem_information", 1) or not properties
        self.pings -= kind == PINGRESP
        assert self.pings >= 0, "PINGRESP without PINGREQ"
        self._is_connected = True
        self._has_ended = kind == DISCONNECT or (kind == CONNACK and any(reasons))
