"""A stream's messages are read alike however they are split."""

import pytest

from ringfence._transport.events import Message, MessageParser

STREAM = 'id: 1\ndata: ["é"]\n\n:\n\ndata: [2]\n\nid: 3\ndata: [\ndata: 3]\n\nid: 3\ndata: []\n\ndata: [4]\n'


def read(data: bytes, size: int) -> list[Message]:
    parser, messages = MessageParser(), []
    for start in range(0, len(data), size):
        parser.feed(data[start : start + size])
        while message := parser.next_message():
            messages.append(message)
    return messages


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_only_a_message_with_its_own_id_completes_a_revision(line_end):
    data = STREAM.replace("\n", line_end).encode()
    for size in range(1, len(data) + 1):
        assert read(data, size) == [(["é"], "1"), ([2], None), ([3], "3"), ([], "3")]


@pytest.mark.parametrize("data", [b"data: <html>\n\n", b'data: ["\xff"]\n\n'])
def test_message_that_is_not_json_is_rejected(data):
    with pytest.raises(ValueError, match=r"Expecting value|utf-8"):
        read(data, 100)
