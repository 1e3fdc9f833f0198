"""Tests of the configurations in conf/proxies."""
