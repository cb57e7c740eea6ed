"""Unit tests of one module or package at a time: no network, no long-lived subprocess, no sleeping."""
