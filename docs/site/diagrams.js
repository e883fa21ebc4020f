// Draws the page's Mermaid blocks, and draws them again when the theme changes. Only a page that has one loads Mermaid.
(() => {
	const diagrams = [...document.querySelectorAll('code.language-mermaid')].map(code => {
		const figure = document.createElement('figure');
		figure.className = 'diagram';
		code.closest('pre').replaceWith(figure);
		return {figure, text: code.textContent};
	});
	if (diagrams.length === 0) return;

	const root = document.documentElement;
	let drawnTheme;
	let count = 0;

	async function draw() {
		const theme = root.matches('.light, .rust') ? 'default' : 'dark';
		if (theme === drawnTheme) return;
		drawnTheme = theme;
		mermaid.initialize({startOnLoad: false, theme});
		for (const {figure, text} of diagrams) {
			figure.innerHTML = (await mermaid.render(`diagram-${count++}`, text)).svg;
		}
	}

	const script = document.createElement('script');
	script.src = `${path_to_root}mermaid.js`;
	script.onload = () => {
		let drawing = draw();
		new MutationObserver(() => (drawing = drawing.then(draw))).observe(root, {attributeFilter: ['class']});
	};
	document.head.append(script);
})();
