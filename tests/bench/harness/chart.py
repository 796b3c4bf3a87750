"""Draws bar charts as SVG. The colours are readable on light and on dark backgrounds."""
from html import escape

TEXT_COLOUR, BAR_COLOUR, ACCENT_COLOUR = "#737d87", "#9aa4ae", "#2f81f7"
# In pixels.
WIDTH, NAME_WIDTH, VALUE_WIDTH, LINE_HEIGHT = 840, 124, 72, 20


def draw_chart(sections, names, accented):
    """Returns an SVG image with a row of panels for each section, and a bar for each name.

    `sections` maps headings to panels. A panel maps names to a value and its label, and has its own
    scale. The names in `accented` get coloured bars.
    """
    shapes, top = [], 0

    def write(x, y, text, style=""):
        shapes.append(f'<text x="{x:.0f}" y="{y}"{style}>{escape(text)}</text>')

    for heading, panels in sections.items():
        write(0, top + 16, heading, ' font-size="15" font-weight="600"')
        lines = {name: top + (3 + number) * LINE_HEIGHT + 4 for number, name in enumerate(names)}
        for name, y in lines.items():
            write(0, y, name)
        panel_width = (WIDTH - NAME_WIDTH) / len(panels)
        for column, (title, bars) in enumerate(panels.items()):
            x, largest = NAME_WIDTH + column * panel_width, max(value for value, _ in bars.values())
            write(x, top + 2 * LINE_HEIGHT + 2, title, ' font-weight="600"')
            for name, y in lines.items():
                value, label = bars.get(name, (0, "–"))
                length = value / largest * (panel_width - VALUE_WIDTH) if value > 0 else 0
                colour = ACCENT_COLOUR if name in accented else BAR_COLOUR
                shapes.append(f'<rect x="{x:.0f}" y="{y - 11}" width="{length:.1f}" height="13" fill="{colour}"/>')
                write(x + length + 5, y, label)
        top += (3 + len(names)) * LINE_HEIGHT + 8
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {top - 12}" role="img"'
        f' font-family="system-ui, sans-serif" font-size="13" fill="{TEXT_COLOUR}">',
        f"<title>{escape('. '.join(sections))}</title>", *shapes, "</svg>\n"])
