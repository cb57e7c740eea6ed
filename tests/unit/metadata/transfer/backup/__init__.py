"""Tests of moving, backing up and verifying files, and of the upgrade of the layout."""
