"""What a team (`replica.access.teams`) occupies, and its removal.

files      its directories in an artifact root, reached directly or through a console
usage      the size of its keys
grants     the roles and tokens that give access to it
removal    the deletion of all these, and the check before its name is used again
"""
