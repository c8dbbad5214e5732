"""A minimal SVG canvas for the boot waterfall chart."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

_FONT: Final = "'DejaVu Sans', Verdana, 'Segoe UI', Helvetica, Arial, sans-serif"

_HATCH: Final = (
    '<pattern id="sleep" width="6" height="6" patternUnits="userSpaceOnUse" '
    'patternTransform="rotate(45)"><rect width="6" height="6" fill="#fdf3d7"/>'
    '<rect width="2.4" height="6" fill="#e0a526"/></pattern>'
)


class SvgCanvas:
    """An SVG canvas that grows downwards; ``height`` is where the next row starts."""

    def __init__(self, width: float) -> None:
        self.width: Final = width
        self.height = 0.0
        self._background: list[str] = []
        self._shapes: list[str] = []

    def draw_rect(
        self,
        x: float,
        y: float,
        width: float,
        height: float,
        fill: str,
        *,
        hint: str = "",
        stroke: str = "",
        opacity: float = 1.0,
    ) -> None:
        """Draw a rectangle, with *hint* as its tooltip."""
        attributes = (
            f'x="{x:.2f}" y="{y:.2f}" width="{width:.2f}" height="{height:.2f}" fill="{fill}"'
        )
        if stroke:
            attributes += f' stroke="{stroke}" stroke-width="1"'
        if opacity < 1.0:
            attributes += f' opacity="{opacity}"'
        shape = (
            f"<rect {attributes}>{_svg_title_element(hint)}</rect>"
            if hint
            else f"<rect {attributes}/>"
        )
        self._shapes.append(shape)

    def draw_line(
        self, x1: float, y1: float, x2: float, y2: float, stroke: str, width: float
    ) -> None:
        self._shapes.append(_svg_line_element(x1, y1, x2, y2, stroke, width))

    def draw_grid_line(self, x1: float, y1: float, x2: float, y2: float, stroke: str) -> None:
        """Draw a grid line behind all other shapes."""
        self._background.append(_svg_line_element(x1, y1, x2, y2, stroke, 1.0))

    def draw_polyline(self, points: Sequence[tuple[float, float]], stroke: str) -> None:
        path = " ".join(f"{x:.2f},{y:.2f}" for x, y in points)
        self._shapes.append(
            f'<polyline points="{path}" fill="none" stroke="{stroke}" stroke-width="1.2"/>'
        )

    def draw_diamond(self, x: float, y: float, radius: float, fill: str, hint: str) -> None:
        points = f"{x:.2f},{y - radius:.2f} {x + radius:.2f},{y:.2f} {x:.2f},{y + radius:.2f} {x - radius:.2f},{y:.2f}"
        self._shapes.append(
            f'<polygon points="{points}" fill="{fill}">{_svg_title_element(hint)}</polygon>'
        )

    def draw_text(
        self,
        x: float,
        y: float,
        words: str,
        *,
        size: float = 12,
        fill: str = "#1c2430",
        anchor: str = "start",
        bold: bool = False,
        halo: bool = False,
    ) -> None:
        """Draw text; *halo* adds a white outline for legibility over lines."""
        attributes = f'x="{x:.2f}" y="{y:.2f}" font-size="{size:g}" fill="{fill}"'
        if anchor != "start":
            attributes += f' text-anchor="{anchor}"'
        if bold:
            attributes += ' font-weight="bold"'
        if halo:
            attributes += ' stroke="#ffffff" stroke-width="2.5" paint-order="stroke" stroke-linejoin="round" stroke-opacity="0.85"'
        self._shapes.append(f"<text {attributes}>{escape(words)}</text>")

    def document(self, description: str) -> str:
        """Return the SVG document, with *description* as its accessible name."""
        width, height = f"{self.width:.0f}", f"{self.height:.0f}"
        return "\n".join(
            [
                f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
                f'viewBox="0 0 {width} {height}" font-family="{_FONT}" role="img">',
                _svg_title_element(description),
                f"<defs>{_HATCH}</defs>",
                f'<rect width="{width}" height="{height}" fill="#ffffff"/>',
                *self._background,
                *self._shapes,
                "</svg>",
                "",
            ]
        )


def escape(words: str) -> str:
    """Escape text for XML, replacing characters that XML 1.0 forbids with U+FFFD."""
    valid = "".join(
        character
        if character >= " " and not "\ud800" <= character <= "\udfff" and character not in "￾￿"
        else "�"
        for character in words
    )
    return (
        valid.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;").replace('"', "&quot;")
    )


def _svg_title_element(words: str) -> str:
    return f"<title>{escape(words)}</title>"


def _svg_line_element(x1: float, y1: float, x2: float, y2: float, stroke: str, width: float) -> str:
    return (
        f'<line x1="{x1:.2f}" y1="{y1:.2f}" x2="{x2:.2f}" y2="{y2:.2f}" '
        f'stroke="{stroke}" stroke-width="{width:g}"/>'
    )
