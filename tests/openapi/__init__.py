"""Tests of the OpenAPI description of the HTTP port."""
