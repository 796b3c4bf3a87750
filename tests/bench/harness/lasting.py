"""Clients that keep their connection, and never repeat a request.

curl and most libraries silently repeat a request if a reused connection breaks, which hides failures.
These clients open a new connection only before a request, if the server has ended the last one.
"""
import contextlib
import http.client
import socket
import ssl

import hpack
from hyperframe.frame import (DataFrame, Frame, GoAwayFrame, HeadersFrame, PingFrame, RstStreamFrame, SettingsFrame,
                              WindowUpdateFrame)

from .client import encode_request, insecure_tls
from .processes import check

TIMEOUT_S = 30
# The certificate must not have this name, or keys would need TLS.
HOST = "bench.test"
# RFC 9113, sections 3.4 and 4.1.
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_HEAD_BYTES = 9


class LastingClient:
    """Sends one request at a time. `alpn` is the protocol in TLS, or None for plain TCP."""

    def __init__(self, ip, port, alpn=None):
        self.address, self.alpn = (ip, port), alpn
        self.socket, self.connections = None, 0

    def get(self, path, headers):
        """Returns the status and the body. Raises `OSError` or `HTTPException` if there is no whole response."""
        try:
            if self.socket and self._has_ended():
                self.close()
            if not self.socket:
                self._connect()
            return self._exchange(path, headers)
        except (OSError, http.client.HTTPException):
            self.close()
            raise

    def close(self):
        if self.socket:
            self.socket.close()
        self.socket = None

    def _connect(self):
        self.socket = socket.create_connection(self.address, TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connections += 1
        if self.alpn:
            context = insecure_tls()
            context.set_alpn_protocols([self.alpn])
            self.socket = context.wrap_socket(self.socket, server_hostname=HOST)
            check(self.socket.selected_alpn_protocol() == self.alpn, f"{self.address} does not offer {self.alpn}")

    def _poll(self):
        """Returns the bytes that have arrived, which are empty at the end of the connection, or None."""
        self.socket.setblocking(False)
        try:
            return self.socket.recv(65_536)
        except (BlockingIOError, ssl.SSLWantReadError):
            return None
        finally:
            self.socket.settimeout(TIMEOUT_S)


class Http1Client(LastingClient):
    """HTTP/1.1 with keep-alive."""

    def _has_ended(self):
        received = self._poll()
        if received:
            raise http.client.HTTPException(f"bytes without a request: {received[:100]}")
        return received is not None

    def _exchange(self, path, headers):
        self.socket.sendall(encode_request(path, {"host": HOST} | headers))
        with contextlib.closing(http.client.HTTPResponse(self.socket)) as response:
            response.begin()
            body = response.read()
        if response.will_close:
            self.close()
        return response.status, body


class Http2Client(LastingClient):
    """HTTP/2 in TLS. The package `h2` can't do this: it refuses the responses that follow a GOAWAY."""

    def __init__(self, ip, port):
        super().__init__(ip, port, "h2")

    def _connect(self):
        super()._connect()
        self.encoder, self.decoder = hpack.Encoder(), hpack.Decoder()
        self.received, self.stream_id, self.is_ending = b"", -1, False
        self.socket.sendall(PREFACE + SettingsFrame().serialize())

    def _has_ended(self):
        while received := self._poll():
            self.received += received
        if received is not None:
            return True
        while self._take_frame():
            pass
        return self.is_ending

    def _take_frame(self):
        """Returns the next frame, or None if it is incomplete. Does what the frame asks of the connection."""
        end = FRAME_HEAD_BYTES + int.from_bytes(self.received[:3], "big")
        if len(self.received) < end:
            return None
        frame, _ = Frame.parse_frame_header(memoryview(self.received[:FRAME_HEAD_BYTES]))
        frame.parse_body(memoryview(self.received[FRAME_HEAD_BYTES:end]))
        self.received = self.received[end:]

        match frame:
            case SettingsFrame() if "ACK" not in frame.flags:
                self.socket.sendall(SettingsFrame(flags=["ACK"]).serialize())
            case PingFrame():
                self.socket.sendall(PingFrame(opaque_data=frame.opaque_data, flags=["ACK"]).serialize())
            case DataFrame() if frame.body_len:
                self.socket.sendall(WindowUpdateFrame(0, frame.body_len).serialize())
            case GoAwayFrame():
                self.is_ending = True
        return frame

    def _exchange(self, path, headers):
        self.stream_id += 2
        fields = {":method": "GET", ":scheme": "https", ":authority": HOST, ":path": path} | headers
        request = HeadersFrame(self.stream_id, self.encoder.encode(fields), flags=["END_HEADERS", "END_STREAM"])
        self.socket.sendall(request.serialize())

        status, body = None, b""
        while True:
            match frame := self._take_frame():
                case None:
                    received = self.socket.recv(65_536)
                    if not received:
                        raise http.client.RemoteDisconnected("the connection has ended before the response")
                    self.received += received
                    continue
                case HeadersFrame():
                    status = int(dict(self.decoder.decode(frame.data))[":status"])
                case DataFrame():
                    body += frame.data
                case RstStreamFrame() if frame.stream_id == self.stream_id:
                    raise http.client.HTTPException(f"the request was reset: {frame}")
                case GoAwayFrame() if frame.last_stream_id < self.stream_id:
                    raise http.client.HTTPException(f"the request was refused: {frame}")
            if "END_STREAM" in frame.flags:
                return status, body
