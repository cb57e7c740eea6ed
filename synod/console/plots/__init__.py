"""The data of plots and graphs: metric curves, axes and the lineage layout, and the serving of Plotly figures."""
