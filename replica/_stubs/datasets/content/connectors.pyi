from synod.datasets.content.connectors import *
