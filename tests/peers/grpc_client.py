"""Calls the gRPC service at an address with grpcio. It knows the service only by reflection."""
import json
import sys

import grpc
from google.protobuf import descriptor_pool, message_factory
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

channel = grpc.insecure_channel(sys.argv[1], options=[("grpc.enable_http_proxy", 0)])
database = ProtoReflectionDescriptorDatabase(channel)
pool = descriptor_pool.DescriptorPool(database)
pool.FindServiceByName("shop.Shop")
Item, ListRequest, Total = (
    message_factory.GetMessageClass(pool.FindMessageTypeByName(f"shop.{name}"))
    for name in ("Item", "ListRequest", "Total"))
list_items = channel.unary_stream("/shop.Shop/ListItems", ListRequest.SerializeToString, Item.FromString)
add_items = channel.stream_unary("/shop.Shop/AddItems", Item.SerializeToString, Total.FromString)
print(json.dumps({
    "services": sorted(database.get_services()),
    "ids": [item.id for item in list_items(ListRequest(count=3))],
    "price": add_items(iter([Item(price=2), Item(price=3)])).price,
}))
