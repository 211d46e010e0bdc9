"""The writes in botocore's model of S3."""

from botocore.session import Session

from gateway.presets.test_s3_requests import request_of

from .table import Request, assert_table, explain


def writes():
    model = Session().get_service_model("s3")
    for name in model.operation_names:
        method, target, body, headers = request_of(model.operation_model(name))
        if method not in ("GET", "HEAD"):
            yield name, Request(method, target, body.decode(), headers)


def test_every_write_is_in_the_table(binaries, tmp_path):
    assert_table("s3", explain(binaries, tmp_path, "s3", dict(writes())))


def test_a_setting_has_its_effect_whatever_the_value_of_its_parameter(binaries, tmp_path):
    requests = {end: Request("PUT", f"/bucket?lifecycle{end}") for end in ("", "=", "=0", "=false")}
    plans = explain(binaries, tmp_path, "s3", requests)
    assert [end for end, plan in plans.items() if "also_changes" not in plan] == []
