"""Sends one request to S3 and one to DynamoDB, with the settings of the environment."""

import boto3

for service, operation, arguments in [
    ("s3", "put_object", {"Bucket": "leasehold", "Key": "boto3", "Body": b"text"}),
    ("dynamodb", "list_tables", {}),
]:
    client = boto3.client(service)
    assert "://127.0.0.1:" in client.meta.endpoint_url, client.meta.endpoint_url
    getattr(client, operation)(**arguments)
