"""Temporal's development server, with its Python SDK and its command line."""
import asyncio
import uuid
from datetime import timedelta

from temporalio import workflow
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import PollActivityTaskQueueRequest
from temporalio.client import Client, TLSConfig
from temporalio.worker import Worker

from harness.processes import check, free_port, run

from . import Endpoint, Operation, start_server


@workflow.defn(sandboxed=False)
class Sleep:
    @workflow.run
    async def run(self, seconds: int) -> int:
        await asyncio.sleep(seconds)
        return seconds


def start():
    endpoint = Endpoint(free_port())
    server = start_server(endpoint.port, "temporal", "server", "start-dev", "--headless", "--ip", "127.0.0.1",
                          "--port", endpoint.port)
    server.wait_until(lambda: list_workflows(endpoint))
    return endpoint


def list_workflows(endpoint):
    tls = ("--tls-ca-path", endpoint.ca) if endpoint.ca else ()
    return run("temporal", "workflow", "list", "--address", endpoint.address, *tls)


async def connect(endpoint):
    tls = TLSConfig(server_root_ca_cert=endpoint.ca.read_bytes()) if endpoint.ca else False
    return await Client.connect(endpoint.address, tls=tls)


async def execute_workflow(endpoint, seconds):
    client, name = await connect(endpoint), str(uuid.uuid4())
    # Without a build id, the worker would spend seconds on a hash of all loaded modules.
    async with Worker(client, task_queue=name, workflows=[Sleep], build_id="bench"):
        result = await client.execute_workflow(Sleep.run, seconds, id=name, task_queue=name,
                                               execution_timeout=timedelta(seconds=seconds + 60))
    check(result == seconds, f"the result is {result}")


async def poll_empty_queue(endpoint):
    """Polls like an idle worker, but without the retries that would hide a failure."""
    client = await connect(endpoint)
    request = PollActivityTaskQueueRequest(namespace="default", task_queue=TaskQueue(name=str(uuid.uuid4())))
    await client.workflow_service.poll_activity_task_queue(request, timeout=timedelta(seconds=70))


OPERATIONS = [
    Operation("list workflows", list_workflows),
    Operation("workflow of 1 s", lambda endpoint: asyncio.run(execute_workflow(endpoint, 1))),
    Operation("workflow of 25 s", lambda endpoint: asyncio.run(execute_workflow(endpoint, 25))),
    Operation("long poll with a deadline of 70 s", lambda endpoint: asyncio.run(poll_empty_queue(endpoint))),
]
