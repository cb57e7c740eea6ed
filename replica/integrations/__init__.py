"""Storage backends that let other programs use Synod. Each is a package with an extra of the same name."""
