import js from '@eslint/js';

const PARSE_HTML = ['innerHTML', 'outerHTML', 'insertAdjacentHTML', 'setHTMLUnsafe', 'srcdoc'];

export default [
  js.configs.recommended,
  {
    rules: {
      curly: ['error', 'multi-line'],
      eqeqeq: 'error',
      'max-lines': ['error', 500],
      'no-eval': 'error',
      'no-implied-eval': 'error',
      'no-new-func': 'error',
      'no-restricted-properties': [
        'error',
        ...PARSE_HTML.map((property) => ({
          property,
          message: 'Build elements with dom.js, so that data stays text.',
        })),
      ],
      // TypeScript checks the names in the page, and knows the browser's globals.
      'no-undef': 'off',
      'no-var': 'error',
      'prefer-const': ['error', { destructuring: 'all' }],
    },
  },
  // The simulator joins the scripts of its report into one.
  { files: ['sim/src/explain/page/*.js'], languageOptions: { sourceType: 'script' } },
];
