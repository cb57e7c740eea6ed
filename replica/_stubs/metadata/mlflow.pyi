from synod.metadata.mlflow import *
