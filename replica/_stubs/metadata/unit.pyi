from synod.metadata.storage.transaction import *
from synod.metadata.storage.transaction import TransactionBuilder

Unit = TransactionBuilder
