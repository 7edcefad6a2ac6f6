"""Moves orders from the outbox table to RabbitMQ, and processes the orders that RabbitMQ delivers.

Each step is confirmed before the previous one is completed. A crash can therefore repeat a message, but not lose one.
"""

import contextlib
import os
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pika
import psycopg2
import psycopg2.extensions
from pika.adapters.blocking_connection import BlockingChannel

QUEUE = "orders"
BROKERS = 3
BATCH = 20
PERSISTENT = pika.BasicProperties(delivery_mode=2)

Database = psycopg2.extensions.connection


def relay(database: Database, channel: BlockingChannel) -> None:
    """Deletes outbox rows once RabbitMQ has confirmed their messages."""
    channel.confirm_delivery()
    while True:
        with database, database.cursor() as cursor:
            cursor.execute(
                "DELETE FROM outbox WHERE order_id IN (SELECT order_id FROM outbox LIMIT %s FOR UPDATE SKIP LOCKED)"
                " RETURNING order_id",
                [BATCH],
            )
            rows = cursor.fetchall()
            for (order,) in rows:
                channel.basic_publish("", QUEUE, order.encode(), PERSISTENT, mandatory=True)
        if len(rows) < BATCH:
            channel.connection.sleep(0.5)


def process(database: Database, channel: BlockingChannel) -> None:
    """Acknowledges a message once its order is marked as processed. A real shop would ship the order here."""
    database.autocommit = True
    channel.basic_qos(prefetch_count=BATCH)
    for delivery, _properties, body in channel.consume(QUEUE):
        if delivery and delivery.delivery_tag and body:
            with database.cursor() as cursor:
                cursor.execute(
                    "UPDATE orders SET processed = coalesce(processed, now()) WHERE id = %s", [body.decode()]
                )
            # PostgreSQL reports with a warning that it stopped waiting for a standby.
            if any("canceling" in notice for notice in database.notices):
                raise psycopg2.OperationalError("no standby has confirmed the commit")
            channel.basic_ack(delivery.delivery_tag)


def open_queue(broker: pika.BlockingConnection) -> BlockingChannel:
    """A quorum queue has replicas only on the brokers that existed at its creation, so that waits for all of them."""
    ready = int(Path(os.environ["MUSTER_FILES"], "ready-brokers").read_text())
    channel = broker.channel()
    channel.queue_declare(QUEUE, passive=ready < BROKERS, durable=True, arguments={"x-queue-type": "quorum"})
    return channel


def keep_running(job: Callable[[Database, BlockingChannel], None]) -> None:
    """Runs a job, and connects again whenever a backend fails."""
    parameters = pika.ConnectionParameters(
        "127.0.0.1",
        int(os.environ["AMQP_PORT"]),
        credentials=pika.PlainCredentials("shop", os.environ["AMQP_PASSWORD"]),
        heartbeat=4,
        blocked_connection_timeout=10,
    )
    while True:
        try:
            with (
                pika.BlockingConnection(parameters) as broker,
                contextlib.closing(psycopg2.connect(os.environ["DATABASE"])) as database,
            ):
                job(database, open_queue(broker))
        except Exception as error:
            print(f"{job.__name__}: connecting again after {error!r}", file=sys.stderr)
        time.sleep(1)


if __name__ == "__main__":
    threading.Thread(target=keep_running, args=[relay], daemon=True).start()
    keep_running(process)
