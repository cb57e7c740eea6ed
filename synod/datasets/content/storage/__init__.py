"""The driver for an artifact root behind a console. It is not in `synod.filestore`, because pickles name its module."""
