"""SeaweedFS as an S3 server that checks signatures, with boto3 and rclone. The clients don't retry."""
import functools
import io
import json
import os
import random
import ssl
import time
import urllib.request
import uuid

import boto3
import botocore.config
from boto3.s3.transfer import TransferConfig

from harness.nodes import create_certificate
from harness.processes import Failure, check, free_port, run, temporary_file, temporary_path

from . import Endpoint, Operation, start_server

BUCKET, ACCESS_KEY, SECRET_KEY = "bench", "bench", "bench-secret"
IDENTITIES = {"identities": [{"name": "bench", "actions": ["Admin", "Read", "List", "Tagging", "Write"],
                              "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]}]}
# The minimum size of a part of a multipart upload.
PART_BYTES = 5 << 20


def start():
    """Returns the endpoints without and with TLS."""
    chain, key = create_certificate()
    plain, tls, folder = Endpoint(free_port()), Endpoint(free_port(), chain), temporary_path("seaweedfs")
    folder.mkdir()
    ports = [f"-{name}={free_port()}" for name in (
        "master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc",
        "s3.port.grpc")]
    server = start_server(
        plain.port, "weed", "server", "-ip=127.0.0.1", f"-dir={folder}", *ports, "-master.telemetry=false",
        "-master.volumeSizeLimitMB=256", "-volume.max=20", "-s3", f"-s3.port={plain.port}", "-s3.port.iceberg=0",
        f"-s3.port.https={tls.port}", f"-s3.cert.file={chain}", f"-s3.key.file={key}",
        f"-s3.config={temporary_file('s3.json', json.dumps(IDENTITIES))}", cwd=folder)
    server.wait_until(lambda: create_bucket(plain))
    return plain, tls


def create_bucket(endpoint):
    try:
        return rclone(endpoint, "touch", f":s3:{BUCKET}/ready")
    except Failure:
        time.sleep(1)
        raise


@functools.cache
def connect(endpoint):
    config = botocore.config.Config(signature_version="s3v4", retries={"total_max_attempts": 1}, proxies={})
    return boto3.Session(ACCESS_KEY, SECRET_KEY, region_name="us-east-1").client(
        "s3", endpoint_url=endpoint.url, verify=endpoint.ca and str(endpoint.ca), config=config)


def new_object(name="file"):
    return {"Bucket": BUCKET, "Key": f"{uuid.uuid4()}/{name}"}


def put_and_get(endpoint, content, name="file", **fields):
    """Returns the bucket and the key."""
    client, location = connect(endpoint), new_object(name)
    client.put_object(**location, Body=content, **fields)
    check(client.get_object(**location)["Body"].read() == content, "the content has changed")
    return location


def put_without_type(endpoint):
    for length in 100_000, 300_000:
        put_and_get(endpoint, random.randbytes(length))


def put_files_that_begin_like_text(endpoint):
    for beginning in b"{", b"[", b"<", b'"', b"a=":
        put_and_get(endpoint, beginning + random.randbytes(300_000), ContentType="application/octet-stream")


def put_with_metadata(endpoint):
    location = put_and_get(endpoint, b"hello", Metadata={"user_id": "1"})
    metadata = connect(endpoint).head_object(**location)["Metadata"]
    check(list(metadata.values()) == ["1"], f"the metadata is {metadata}")


def put_unusual_names(endpoint):
    for name in "a b+c.txt", "100%.txt", "a%2Fb", "größe.txt", "a//b":
        put_and_get(endpoint, b"hello", name)


def upload_in_parts(endpoint):
    client, location, content = connect(endpoint), new_object(), random.randbytes(PART_BYTES + 300_000)
    parts = TransferConfig(multipart_threshold=PART_BYTES, multipart_chunksize=PART_BYTES)
    client.upload_fileobj(io.BytesIO(content), **location, Config=parts)
    check(client.get_object(**location)["Body"].read() == content, "the content has changed")


def get_range_of_stale_object(endpoint):
    location = put_and_get(endpoint, b"hello world", CacheControl="public, max-age=1")
    time.sleep(2)
    part = connect(endpoint).get_object(**location, Range="bytes=0-4")["Body"].read()
    check(part == b"hello", f"the range is {part}")


def get_presigned_url(endpoint):
    url = connect(endpoint).generate_presigned_url("get_object", put_and_get(endpoint, b"hello"))
    with urllib.request.urlopen(url, context=ssl.create_default_context(cafile=endpoint.ca)) as response:
        check(response.read() == b"hello", "the content has changed")


def copy_list_and_delete(endpoint):
    client, source, copy = connect(endpoint), put_and_get(endpoint, b"hello"), new_object()
    client.copy_object(**copy, CopySource=source)
    check(client.list_objects_v2(Bucket=BUCKET, Prefix=copy["Key"])["KeyCount"] == 1, "the copy is not listed")
    client.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": copy["Key"]}]})
    check(client.list_objects_v2(Bucket=BUCKET, Prefix=copy["Key"])["KeyCount"] == 0, "the copy is still listed")


def rclone(endpoint, *arguments):
    return run("rclone", "--config=", "--quiet", "--retries=1", "--low-level-retries=1", "--s3-provider=SeaweedFS",
               f"--s3-endpoint={endpoint.url}", f"--s3-access-key-id={ACCESS_KEY}",
               f"--s3-secret-access-key={SECRET_KEY}", *([f"--ca-cert={endpoint.ca}"] if endpoint.ca else []),
               *arguments, env={"PATH": os.environ["PATH"]})


def sync_folder(endpoint):
    folder, remote = temporary_path("files"), f":s3:{BUCKET}/{uuid.uuid4()}"
    folder.mkdir()
    (folder / "notes 100%.txt").write_text("hello")
    (folder / "photo.jpg").write_bytes(random.randbytes(300_000))
    (folder / "archive").write_bytes(random.randbytes(PART_BYTES + 300_000))
    rclone(endpoint, "sync", f"--s3-upload-cutoff={PART_BYTES}B", folder, remote)
    rclone(endpoint, "check", "--download", folder, remote)
    rclone(endpoint, "delete", remote)


OPERATIONS = [
    Operation("boto3: files without a type", put_without_type, 10),
    Operation("boto3: binary files that begin like text", put_files_that_begin_like_text, 2),
    Operation("boto3: metadata with an underscore", put_with_metadata),
    Operation("boto3: unusual names", put_unusual_names),
    Operation("boto3: multipart upload", upload_in_parts),
    Operation("boto3: range of a stale public object", get_range_of_stale_object),
    Operation("boto3: presigned URL", get_presigned_url),
    Operation("boto3: copy, list and delete", copy_list_and_delete),
    Operation("rclone: sync, check and delete", sync_folder),
]
