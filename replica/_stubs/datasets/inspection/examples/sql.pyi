from synod.metadata.examples.sql import *
