"""A callback for Hugging Face's Trainer."""

from replica.integrations.transformers import SynodCallback

__all__ = ["SynodCallback"]
