"""File storage: bytes on local disks, web servers, object stores and behind consoles, with retries and digests.

The metadata store and data sets both keep their files through it, and it imports neither.
"""
