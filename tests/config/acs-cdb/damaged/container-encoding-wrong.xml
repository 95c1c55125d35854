<?xml version="1.0" encoding="UTF-8"?>
<!-- Kühlung -->
<Container ImplLang="cpp"/>
