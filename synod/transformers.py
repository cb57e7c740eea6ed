"""A callback for Hugging Face's Trainer."""

from synod.integrations.transformers import SynodCallback

__all__ = ["SynodCallback"]
